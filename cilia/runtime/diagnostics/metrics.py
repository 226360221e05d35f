"""Metrics registry. Counters are plain ints in dataclasses, so an increment costs 0.06 us.

Each subsystem declares its own dataclass with :func:`counter`, and ``Metrics`` reads them all on
demand. Names start with ``cilia_``, except that a metric equivalent to one of Cilium's or Hubble's
has the same name as there.
"""

import math
import os
import re
import time
from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import field, fields
from enum import StrEnum
from itertools import accumulate, chain
from typing import TYPE_CHECKING, Any, ClassVar, Final, NamedTuple, Protocol, TypeAlias

if TYPE_CHECKING:
    from prometheus_client.metrics_core import Metric

Labels: TypeAlias = Mapping[str, str]
Series: TypeAlias = Iterable[tuple[Labels, float]]

LATENCY_BUCKETS: Final = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0)
"""Default upper bounds of the buckets of a latency histogram, in seconds."""
_STARTED_SECONDS: Final = time.time()
_SAMPLED_TRACE: Final = re.compile("00-([0-9a-f]{32})-([0-9a-f]{16})-[0-9a-f][13579bdf]")
"""W3C ``traceparent`` of a trace that is recorded."""


def percentile(values: Sequence[float], share: int) -> float:
    """Return the ``share``-th percentile (nearest rank) of sorted values; 0 if there are none."""
    return values[max(math.ceil(len(values) * share / 100) - 1, 0)] if values else 0.0


class Counters(Protocol):
    """A dataclass whose fields are counters."""

    __dataclass_fields__: ClassVar[dict[str, Any]]


def counter(help_text: str) -> int:
    """Declare a counter in a dataclass, as in ``lost: int = counter("events that were
    dropped")``.
    """
    return field(default=0, metadata={"help": help_text})


class Exemplar(NamedTuple):
    """A histogram observation with its trace. IDs are hexadecimal, and the time is Unix time."""

    value: float
    time_ns: int
    trace_id: str
    span_id: str


class Histogram:
    """Observations by bucket, with the latest exemplar of each; the last bucket has no bound."""

    def __init__(self, bounds: Sequence[float] = LATENCY_BUCKETS) -> None:
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        self.sum = 0.0
        self.exemplars: dict[int, Exemplar] = {}

    def observe(self, value: float, traceparent: str = "") -> None:
        """Count a value. If ``traceparent`` is a sampled trace, also keep it as an exemplar."""
        bucket = bisect_left(self.bounds, value)
        self.counts[bucket] += 1
        self.sum += value
        if sampled := _SAMPLED_TRACE.fullmatch(traceparent):
            self.exemplars[bucket] = Exemplar(value, time.time_ns(), sampled[1], sampled[2])

    def observe_all(self, values: Sequence[float], times: int = 1) -> None:
        """Count each of many values several times, without exemplars."""
        counts, bounds = self.counts, self.bounds
        for value in values:
            counts[bisect_left(bounds, value)] += times
        self.sum += sum(values) * times


class Kind(StrEnum):
    """Type of a metric."""

    COUNTER = "counter"
    GAUGE = "gauge"
    HISTOGRAM = "histogram"


class Family(NamedTuple):
    """The current values of all series of one metric."""

    name: str
    kind: Kind
    help: str
    numbers: list[tuple[Labels, float]]
    histograms: list[tuple[Labels, Histogram]]


class Metrics:
    """The registry of a process's metrics."""

    def __init__(self) -> None:
        self._sources: list[tuple[str, Kind, str, Callable[[], Iterable[tuple[Labels, float | Histogram]]]]] = []
        self._included: list[Callable[[], Metrics]] = []

    def include(self, current: Callable[[], "Metrics"]) -> None:
        """Also export the registry that ``current`` returns, which may change between scrapes."""
        self._included.append(current)

    def count(self, part: str, counters: Counters, **labels: str) -> None:
        """Export each field of ``counters`` as ``cilia_<part>_<field>_total``."""
        for each in fields(counters):
            text = str(each.metadata.get("help", each.name.replace("_", " ")))
            self.counters(f"cilia_{part}_{each.name}_total", text, _counter_reader(counters, each.name, labels))

    def gauge(self, name: str, help_text: str, read: Callable[[], float], **labels: str) -> None:
        """Export the gauge ``cilia_<name>``, calling ``read`` on each scrape.

        If the value has a unit, the name must end with it.
        """
        self.gauges(f"cilia_{name}", help_text, lambda: [(labels, read())])

    def counters(self, name: str, help_text: str, read: Callable[[], Series]) -> None:
        """Export a counter whose label sets vary. ``name`` is the full name, with ``_total``."""
        self._sources.append((name, Kind.COUNTER, help_text, read))

    def gauges(self, name: str, help_text: str, read: Callable[[], Series]) -> None:
        """Export a gauge whose label sets vary. ``name`` is the full name."""
        self._sources.append((name, Kind.GAUGE, help_text, read))

    def histogram(self, name: str, help_text: str, histogram: Histogram, **labels: str) -> None:
        """Export a histogram. ``name`` is the full name."""
        self._sources.append((name, Kind.HISTOGRAM, help_text, lambda: [(labels, histogram)]))

    def histograms(self, name: str, help_text: str, read: Callable[[], Iterable[tuple[Labels, Histogram]]]) -> None:
        """Export a histogram whose label sets vary. ``name`` is the full name."""
        self._sources.append((name, Kind.HISTOGRAM, help_text, read))

    def collect(self) -> list[Family]:
        """Read all metrics, in the order of their names; call it on the loop that writes them."""
        families: dict[str, Family] = {}
        for name, kind, text, read in chain(self._sources, *(current()._sources for current in self._included)):
            family = families.setdefault(name, Family(name, kind, text, [], []))
            for labels, value in read():
                if isinstance(value, Histogram):
                    family.histograms.append((labels, value))
                else:
                    family.numbers.append((labels, float(value)))
        return sorted(families.values())

    def prometheus(self) -> bytes:
        """Return all metrics in Prometheus' text format."""
        from prometheus_client import generate_latest

        return generate_latest(_Collector(self.collect()))

    def openmetrics(self) -> bytes:
        """Return all metrics in the text format of OpenMetrics 1.0, which has exemplars."""
        from prometheus_client.openmetrics.exposition import generate_latest

        return bytes(generate_latest(_Collector(self.collect())))  # type: ignore[no-untyped-call]


def add_process_metrics(metrics: Metrics) -> None:
    """Export the start, the resident memory and the CPU time of this process."""
    metrics.gauges("cilium_process_start_time_seconds", "when the process started", lambda: [({}, _STARTED_SECONDS)])
    metrics.gauges(
        "cilium_process_resident_memory_bytes", "resident memory of the process", lambda: [({}, rss_bytes())]
    )
    metrics.counters(
        "cilium_process_cpu_seconds_total", "CPU time that the process has used", lambda: [({}, time.process_time())]
    )


def rss_bytes() -> int:
    """Return the resident set size of this process."""
    with open("/proc/self/statm") as pages:
        return int(pages.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")


class _Collector(NamedTuple):
    families: Sequence[Family]

    def collect(self) -> "Iterable[Metric]":
        from prometheus_client.metrics_core import Metric

        for family in self.families:
            metric = Metric(family.name.removesuffix("_total"), family.help, family.kind)
            for labels, value in family.numbers:
                metric.add_sample(family.name, dict(labels), value)
            for labels, histogram in family.histograms:
                _add_histogram(metric, dict(labels), histogram)
            yield metric


def _add_histogram(metric: "Metric", labels: dict[str, str], histogram: Histogram) -> None:
    from prometheus_client import samples

    bounds = [*(str(float(bound)) for bound in histogram.bounds), "+Inf"]
    for bucket, count in enumerate(accumulate(histogram.counts)):
        kept = histogram.exemplars.get(bucket)
        exemplar = kept and samples.Exemplar({"trace_id": kept.trace_id}, kept.value, kept.time_ns / 1e9)
        metric.add_sample(f"{metric.name}_bucket", {**labels, "le": bounds[bucket]}, count, exemplar=exemplar)
    metric.add_sample(f"{metric.name}_count", labels, sum(histogram.counts))
    metric.add_sample(f"{metric.name}_sum", labels, histogram.sum)


def _counter_reader(counters: Counters, name: str, labels: Labels) -> Callable[[], Series]:
    return lambda: [(labels, getattr(counters, name))]
