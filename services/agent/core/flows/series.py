"""Stores a limited number of flow metric series, and expires those of deleted pods. No I/O.

An idle pod keeps its counters. The series of a deleted pod remain until two periodic checks have
found the pod missing and its last flows have been scraped.

Traffic can create any number of series that are labelled with a port, a DNS name or an external
address. These series (``open`` in the code) have separate limits, so that a port scan cannot
displace the series of pods.
"""

from collections.abc import Mapping, Set
from dataclasses import dataclass, field
from itertools import chain
from typing import Final, NamedTuple, TypeAlias

from cilia.runtime.diagnostics.metrics import Series, counter

Pairs: TypeAlias = tuple[tuple[str, str], ...]
"""Labels, as names and values."""
Key: TypeAlias = tuple[str, Pairs, Pairs, Pairs]
"""Metric, its own labels, and the context labels of source and destination."""

OTHER: Final = "Other"
MAX_OPEN_SERIES: Final = 256
"""Series without context that have the label ``port``. The label ``query`` gets as many."""
BUSY_SAMPLES: Final = 8
"""Samples that a new open series needs in one batch once half of its limit is used."""
IDLE_SWEEPS: Final = 5
"""Sweeps without a sample after which an open series may be removed."""
MAX_RECENT_PODS: Final = 4
"""Number of most recently seen pods that are remembered per namespace or workload."""


class End(NamedTuple):
    """Source or destination of a flow, with its context labels."""

    context: Pairs = ()
    pod: str = ""
    address: str = ""
    is_open: bool = False

    def with_other_label(self) -> "End":
        """Return this end with ``Other`` in place of an open value."""
        return End(((self.context[0][0], OTHER),)) if self.is_open else self


@dataclass(slots=True)
class SeriesCounters:
    """Counters of the effects of the series limits."""

    refused: int = counter("samples counted without source and destination labels because the series limit was reached")
    removed: int = counter("series removed because their pods were deleted")
    folded: int = counter("samples counted with less detail because there were too many ports, names or addresses")


@dataclass(slots=True)
class _ContextActivity:
    recent_pods: dict[str, str] = field(default_factory=dict)
    """Pod name -> address, with the most recently seen pod last."""
    is_recent: bool = True
    """Named by a flow since the last sweep."""
    is_gone: bool = False
    is_read: bool = False
    """The metrics have been scraped since the context's last sample."""


class _OpenSeries:
    """Open series. Half of the limit is reserved for busy series, which a scan does not create."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._idle_sweeps: dict[Key, int] = {}
        self.counts: dict[Key, int] = {}

    def add(self, key: Key, count: int) -> bool:
        """Count samples, or return False if the limit does not allow their series."""
        if key not in self.counts and len(self.counts) >= (self._limit if count >= BUSY_SAMPLES else self._limit // 2):
            return False
        self.counts[key] = self.counts.get(key, 0) + count
        self._idle_sweeps[key] = 0
        return True

    def expire(self) -> None:
        """Remove idle series, but only if they keep new series out."""
        if len(self.counts) >= self._limit // 2:
            self.counts = {key: count for key, count in self.counts.items() if self._idle_sweeps[key] < IDLE_SWEEPS}
        self._idle_sweeps = {key: self._idle_sweeps[key] + 1 for key in self.counts}


class SeriesTable:
    """Counters by metric, labels and the context of both ends.

    A sample that exceeds a limit counts in a series with less detail, so sums stay correct.

    Args:
        limit: Maximum number of series with a context. As many open series may have a context.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._plain: dict[Key, int] = {}
        self._named: dict[Key, int] = {}
        self._open_named = _OpenSeries(limit)
        self._open_plain = {label: _OpenSeries(MAX_OPEN_SERIES) for label in ("port", "query")}
        self._lives: dict[Pairs, _ContextActivity] = {}
        self._is_read = False
        self.counters = SeriesCounters()

    def __len__(self) -> int:
        return len(self._named) + len(self._open_named.counts)

    def __contains__(self, key: Key) -> bool:
        return key in self._plain or key in self._named or key in self._open_named.counts

    def add(self, metric: str, labels: Pairs, source: End, destination: End, count: int) -> Key:
        """Count flows, and return the series that has counted them."""
        key: Key = metric, labels, source.context, destination.context
        if source.is_open or destination.is_open:
            if self._open_named.add(key, count):
                self._remember_pods(source, destination)
                return key
            self.counters.folded += count
            source, destination = source.with_other_label(), destination.with_other_label()
        if source.context or destination.context:
            key = metric, labels, source.context, destination.context
            if key in self._named or len(self._named) < self._limit:
                self._named[key] = self._named.get(key, 0) + count
                self._remember_pods(source, destination)
                return key
            self.counters.refused += count
        key = metric, labels, (), ()
        self._plain[key] = self._plain.get(key, 0) + count
        return key

    def add_open(
        self, metric: str, labels: Pairs, source: End, destination: End, *, label: str, counts: Mapping[object, int]
    ) -> None:
        """Count flows by their value of the label ``port`` or ``query``."""
        has_context, plain, others = source.context or destination.context, self._open_plain[label], 0
        for value, count in counts.items():
            own = (*labels, (label, str(value)))
            if has_context and self._open_named.add((metric, own, source.context, destination.context), count):
                self._remember_pods(source, destination)
            elif not plain.add((metric, own, (), ()), count):
                others += count
            elif has_context:
                self.counters.folded += count
        if others:
            self.counters.folded += others
            self.add(metric, (*labels, (label, OTHER)), End(), End(), others)

    def read(self, metric: str) -> Series:
        """Return the series of a metric; a scrape reads all metrics at once."""
        self._is_read = True
        for life in self._lives.values():
            life.is_read = True
        tables = self._plain, self._named, *(each.counts for each in (self._open_named, *self._open_plain.values()))
        return [(dict(sum(key[1:], ())), count) for each in tables for key, count in each.items() if key[0] == metric]

    def expire(self) -> None:
        """Remove idle open series. They age only while the metrics are scraped."""
        if self._is_read:
            for each in (self._open_named, *self._open_plain.values()):
                each.expire()
            self._forget_unused_contexts()
        self._is_read = False

    def idle_remote_pods(self, local: Set[Pairs]) -> dict[str, str]:
        """Return pod name -> address for the remote contexts without flows since the last sweep."""
        silent = (life for context, life in self._lives.items() if not life.is_recent and context not in local)
        return {pod: address for life in silent for pod, address in life.recent_pods.items()}

    def sweep(self, dead: Set[str], local: Set[Pairs]) -> None:
        """Remove the series of contexts whose pods were missing in this sweep and the previous
        one.
        """
        ended = set[Pairs]()
        for context, life in self._lives.items():
            is_gone = not life.is_recent and context not in local and life.recent_pods.keys() <= dead
            if is_gone and life.is_gone and life.is_read:
                ended.add(context)
            life.is_gone, life.is_recent = is_gone, False
        for table in (self._named, self._open_named.counts):
            for key in [key for key in table if not ended.isdisjoint(key[2:])]:
                del table[key]
                self.counters.removed += 1
        self._forget_unused_contexts()

    def _forget_unused_contexts(self) -> None:
        used = {context for key in chain(self._named, self._open_named.counts) for context in key[2:]}
        self._lives = {context: life for context, life in self._lives.items() if context in used}

    def _remember_pods(self, *ends: End) -> None:
        for end in ends:
            if not end.pod:
                continue
            life = self._lives.get(end.context) or self._lives.setdefault(end.context, _ContextActivity())
            life.is_recent, life.is_read = True, False
            life.recent_pods.pop(end.pod, None)
            life.recent_pods[end.pod] = end.address
            if len(life.recent_pods) > MAX_RECENT_PODS:
                del life.recent_pods[next(iter(life.recent_pods))]
