"""Metrics: plain counters, shown to Prometheus and to OpenTelemetry, and percentiles."""

from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st
from prometheus_client.openmetrics.parser import text_string_to_metric_families

from cilia.runtime.diagnostics.metrics import Histogram, Metrics, counter, percentile


@dataclass(slots=True)
class Counters:
    lost: int = counter("events that found no room")
    sent: int = 0


TRACE, SPAN = "a" * 32, "b" * 16


def lines(metrics: Metrics) -> list[str]:
    return metrics.prometheus().decode().splitlines()


def test_metric_family_has_one_header_and_line_per_series() -> None:
    metrics, first, second = Metrics(), Counters(), Counters()
    metrics.count("publisher", first, table="nodes")
    metrics.count("publisher", second, table="pools")
    first.lost, second.lost = 3, 5
    shown = lines(metrics)
    assert shown.count("# TYPE cilia_publisher_lost_total counter") == 1
    assert 'cilia_publisher_lost_total{table="nodes"} 3.0' in shown
    assert 'cilia_publisher_lost_total{table="pools"} 5.0' in shown


def test_metric_help_defaults_to_field_name() -> None:
    metrics = Metrics()
    metrics.count("x", Counters())
    assert "# HELP cilia_x_sent_total sent" in lines(metrics)


def test_gauge_is_read_on_each_scrape() -> None:
    metrics, values = Metrics(), iter((1.0, 2.5))
    metrics.gauge("endpoints", "endpoints here", lambda: next(values))
    assert "cilia_endpoints 1.0" in lines(metrics)
    assert "cilia_endpoints 2.5" in lines(metrics)


def test_empty_metrics_registry_renders_empty_output() -> None:
    assert Metrics().prometheus() == b""


def test_metric_series_can_be_added_and_removed() -> None:
    metrics, drops = Metrics(), {"a": 1}
    metrics.counters("hubble_drop_total", "drops", lambda: [({"pod": pod}, count) for pod, count in drops.items()])
    assert lines(metrics)[2:] == ['hubble_drop_total{pod="a"} 1.0']
    drops.clear()
    assert lines(metrics) == ["# HELP hubble_drop_total drops", "# TYPE hubble_drop_total counter"]


@given(st.lists(st.sampled_from([0.0, 0.5, 1.0, 1.5, 2.0, 99.0])))
def test_histogram_buckets_are_cumulative(values: list[float]) -> None:
    metrics, histogram = Metrics(), Histogram((1, 2))
    metrics.histogram("delay", "a delay", histogram)
    for value in values:
        histogram.observe(value)
    assert lines(metrics)[2:] == [
        f'delay_bucket{{le="1.0"}} {sum(value <= 1 for value in values)}.0',
        f'delay_bucket{{le="2.0"}} {sum(value <= 2 for value in values)}.0',
        f'delay_bucket{{le="+Inf"}} {len(values)}.0',
        f"delay_count {len(values)}.0",
        f"delay_sum {sum(values, 0.0)}",
    ]


def test_exemplars_appear_only_in_openmetrics() -> None:
    metrics, histogram = Metrics(), Histogram((1, 2))
    metrics.histogram("delay", "a delay", histogram)
    histogram.observe(1.2, f"00-{'c' * 32}-{SPAN}-01")
    histogram.observe(1.5, f"00-{TRACE}-{SPAN}-03")
    histogram.observe(1.7)
    [family] = text_string_to_metric_families(metrics.openmetrics().decode())  # type: ignore[no-untyped-call]
    found = [(each.labels, *each.exemplar[:2]) for each in family.samples if each.exemplar]
    assert found == [({"le": "2.0"}, {"trace_id": TRACE}, 1.5)]
    assert TRACE.encode() not in metrics.prometheus()


@pytest.mark.parametrize(
    "context", [f"00-{TRACE}-{SPAN}-00", f"00-{TRACE}-{SPAN}-02", f"00-{TRACE * 9}-{SPAN}-01", '"}']
)
def test_unsampled_or_invalid_trace_gives_no_exemplar(context: str) -> None:
    histogram = Histogram()
    histogram.observe(1, context)
    assert (sum(histogram.counts), histogram.exemplars) == (1, {})


@given(st.lists(st.floats(-1e6, 1e6), min_size=1), st.integers(1, 100))
def test_percentile_uses_nearest_rank(values: list[float], share: int) -> None:
    values.sort()
    found = percentile(values, share)
    assert sum(value <= found for value in values) * 100 >= share * len(values)
    smaller = [value for value in values if value < found]
    assert len(smaller) * 100 < share * len(values)


def test_percentile_of_empty_list_is_zero() -> None:
    assert percentile([], 99) == 0.0
