"""Tests the export of metrics to an OTLP collector."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from cilia.runtime.diagnostics.metrics import Histogram, Metrics
from cilia.runtime.diagnostics.telemetry import TelemetryConfig, open_telemetry, span, traceparent
from cilia.runtime.errors import BadConfig
from laboratory.wait import wait_until
from tests.fakes.collector import Collector, attributes


@contextmanager
def exported(metrics: Metrics) -> Iterator[Collector]:
    with Collector() as collector:
        config = TelemetryConfig(otlp_endpoint=collector.url, metrics_seconds=0.01)
        with open_telemetry(config, "agent", metrics, "node1"):
            yield collector


async def test_otlp_exports_counter_as_cumulative_sum_without_removed_series() -> None:
    metrics, drops = Metrics(), {"web": 3}
    metrics.counters("hubble_drop_total", "drops", lambda: [({"pod": pod}, count) for pod, count in drops.items()])
    metrics.gauge("routes", "routes", lambda: 7)
    with exported(metrics) as collector:
        await wait_until(lambda: collector.metrics)
        total = collector.metrics["node1"]["hubble_drop"].sum
        assert (total.is_monotonic, total.aggregation_temporality) == (True, 2)
        assert [(attributes(each.attributes), each.as_double) for each in total.data_points] == [({"pod": "web"}, 3)]
        drops.clear()
        await wait_until(lambda: "hubble_drop" not in collector.metrics["node1"])
    assert collector.metrics["node1"]["cilia_routes"].gauge.data_points[0].as_double == 7


async def test_otlp_metric_exemplar_references_exported_span() -> None:
    metrics, histogram = Metrics(), Histogram((1, 2))
    metrics.histogram("delay", "a delay", histogram)
    with exported(metrics) as collector:
        with span("realise"):
            histogram.observe(1.5, traceparent())
        histogram.observe(9)
        await wait_until(lambda: collector.metrics)
    [point] = collector.metrics["node1"]["delay"].histogram.data_points
    assert ([*point.explicit_bounds], [*point.bucket_counts], point.count, point.sum) == ([1, 2], [0, 1, 1], 2, 10.5)
    [exemplar], [traced] = point.exemplars, collector.spans
    assert (exemplar.trace_id, exemplar.span_id, exemplar.as_double) == (traced.trace_id, traced.span_id, 1.5)


async def test_otlp_metric_export_builds_no_backlog_when_collector_hangs() -> None:
    metrics, readers = Metrics(), list[int]()

    def read() -> float:
        readers.append(threading.get_ident())
        return 0

    metrics.gauge("routes", "routes", read)
    with exported(metrics) as collector:
        collector.awake.clear()
        await wait_until(lambda: collector.requests)
        await asyncio.sleep(0.1)
        assert readers == [threading.get_ident()]
        collector.awake.set()
        await wait_until(lambda: len(readers) > 1)


def test_zero_otlp_export_interval_is_rejected() -> None:
    with pytest.raises(BadConfig, match=r"telemetry\.metrics_seconds"):
        TelemetryConfig(metrics_seconds=0)
