"""Exports metrics to an OpenTelemetry collector by OTLP. Imported only if one is configured.

It does not use the metric classes of the OpenTelemetry SDK. They would read the event loop's state
from another thread, and keep unused label sets forever. They also offer no histogram that is read
on demand.
"""

import asyncio
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Final

from opentelemetry.sdk.metrics import Exemplar
from opentelemetry.sdk.metrics import export as sdk
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.util.instrumentation import InstrumentationScope

from cilia.runtime.diagnostics.metrics import Family, Histogram, Kind, Labels, Metrics

CUMULATIVE: Final = sdk.AggregationTemporality.CUMULATIVE


@contextmanager
def export_metrics(
    metrics: Metrics, exporter: sdk.MetricExporter, resource: Resource, seconds: float
) -> Iterator[None]:
    """Periodically read the metrics on the event loop, and export them from a thread.

    An export is skipped while the previous one is still running. No counts are lost, because they
    are cumulative.
    """
    loop, start_ns = asyncio.get_running_loop(), time.time_ns()
    sending: Future[sdk.MetricExportResult] | None = None
    timer: asyncio.TimerHandle

    def send() -> None:
        nonlocal sending, timer
        timer = loop.call_later(seconds, send)
        if sending is None or sending.done():
            sending = thread.submit(exporter.export, as_otlp(metrics.collect(), resource, start_ns, time.time_ns()))

    with ThreadPoolExecutor(1, "otlp") as thread:
        timer = loop.call_later(seconds, send)
        try:
            yield
        finally:
            timer.cancel()
            exporter.shutdown()


def as_otlp(families: Sequence[Family], resource: Resource, start_ns: int, now_ns: int) -> sdk.MetricsData:
    """Convert the metrics that have series to OpenTelemetry's data model. Times are Unix time."""
    shown = (family for family in families if family.numbers or family.histograms)
    found = [
        sdk.Metric(each.name.removesuffix("_total"), each.help, "", _data(each, start_ns, now_ns)) for each in shown
    ]
    scope = sdk.ScopeMetrics(InstrumentationScope("cilia"), found, "")
    return sdk.MetricsData([sdk.ResourceMetrics(resource, [scope], "")])


def _data(family: Family, start_ns: int, now_ns: int) -> sdk.Sum | sdk.Gauge | sdk.Histogram:
    if family.kind is Kind.HISTOGRAM:
        return sdk.Histogram([_histogram_point(*each, start_ns, now_ns) for each in family.histograms], CUMULATIVE)
    points = [sdk.NumberDataPoint(labels, start_ns, now_ns, value) for labels, value in family.numbers]
    return sdk.Sum(points, CUMULATIVE, is_monotonic=True) if family.kind is Kind.COUNTER else sdk.Gauge(points)


def _histogram_point(labels: Labels, histogram: Histogram, start_ns: int, now_ns: int) -> sdk.HistogramDataPoint:
    return sdk.HistogramDataPoint(
        labels,
        start_ns,
        now_ns,
        count=sum(histogram.counts),
        sum=histogram.sum,
        bucket_counts=tuple(histogram.counts),
        explicit_bounds=histogram.bounds,
        min=None,  # type: ignore[arg-type]  # optional in the protocol
        max=None,  # type: ignore[arg-type]
        exemplars=[
            Exemplar({}, each.value, each.time_ns, int(each.span_id, 16), int(each.trace_id, 16))
            for each in histogram.exemplars.values()
        ],
    )
