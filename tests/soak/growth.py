"""Decides from a soak's samples whether the clusters' use of resources levels off. No I/O."""

from collections import defaultdict
from collections.abc import Mapping
from enum import StrEnum
from statistics import median, quantiles
from typing import NamedTuple

MIN_SECONDS = 30 * 60
"""A shorter series is not judged: caches still fill, and etcd keeps 10 minutes of history."""
MIN_SAMPLES = 15


class Unit(StrEnum):
    MEMORY = "KiB of memory"
    DESCRIPTORS = "descriptors"
    ENTRIES = "entries"
    FLOWS = "flow entries"
    """Entries that packets create, and that expire."""
    FILES = "files"
    DISK = "KiB on disk"
    KEYS = "keys"


NOISE = {
    Unit.MEMORY: (0.03, 1024),
    Unit.DESCRIPTORS: (0, 4),
    Unit.ENTRIES: (0.05, 4),
    Unit.FLOWS: (0.2, 100),
    Unit.FILES: (0, 2),
    Unit.DISK: (0.1, 256),
    Unit.KEYS: (0.05, 10),
}
"""The share and the amount by which a level may rise by chance."""
RETURNING = {Unit.DESCRIPTORS: 4, Unit.ENTRIES: 0, Unit.FILES: 0}
"""Units that return to their first values once the changes have ended, with their margins."""


class Gauge(NamedTuple):
    unit: Unit
    owner: str


class Reading(NamedTuple):
    value: int
    life: int = 0
    """Changes when the owner restarts. That hides a leak, so a new series begins."""


class Levels(NamedTuple):
    """The medians of a series' second and last third. The first third is its warm-up."""

    middle: float
    last: float
    spread: float
    """Interquartile range of the second third. A steady leak rises by twice as much."""


Sample = Mapping[Gauge, Reading]


class Growth:
    """The series of each gauge since its owner last started."""

    def __init__(self) -> None:
        self.series: dict[Gauge, list[tuple[float, int]]] = defaultdict(list)
        self._lives: dict[Gauge, int] = {}

    def add(self, seconds: float, sample: Sample) -> None:
        for gauge, (value, life) in sample.items():
            if self._lives.get(gauge) != life:
                self._lives[gauge], self.series[gauge] = life, []
            self.series[gauge].append((seconds, value))

    def levels(self, gauge: Gauge) -> Levels | None:
        """Return the levels of a series, or None if it is too short."""
        series = self.series[gauge]
        if len(series) < MIN_SAMPLES or series[-1][0] - series[0][0] < MIN_SECONDS:
            return None
        values, third = [value for _, value in series], len(series) // 3
        low, middle, high = quantiles(values[-2 * third : -third], n=4)
        return Levels(middle, median(values[-third:]), high - low)

    def problems(self) -> list[str]:
        """Describe the gauges that still rise."""
        found = []
        for gauge in sorted(self.series):
            share, amount = NOISE[gauge.unit]
            if (its := self.levels(gauge)) and its.last - its.middle > max(its.middle * share + amount, its.spread):
                found.append(f"{gauge.owner} does not level off: {its.middle:g}, and then {its.last:g} {gauge.unit}")
        return found


def not_returned(first: Sample, last: Sample) -> list[str]:
    """Describe the gauges that are higher after all changes than before them."""
    return [
        f"{gauge.owner} had {first[gauge].value} {gauge.unit}, and has {reading.value}"
        for gauge, reading in sorted(last.items())
        if gauge.unit in RETURNING and gauge in first and reading.value > first[gauge].value + RETURNING[gauge.unit]
    ]
