"""Stores a limited number of flow metric series, and expires those of deleted pods. No I/O.

An idle pod keeps its counters. The series of a deleted pod remain until two sweeps have found the
pod missing and its last flows have been scraped.
"""

from collections.abc import Set
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeAlias

from cilia.metrics import Series, counter

Pairs: TypeAlias = tuple[tuple[str, str], ...]
"""Labels, as names and values."""

WITNESSES: Final = 4
"""Pods that are remembered of a namespace or workload, the latest."""


class End(NamedTuple):
    """End of a flow, with the labels that it has as such; without any if it is no pod."""

    context: Pairs = ()
    pod: str = ""
    address: str = ""


@dataclass(slots=True)
class SeriesCounters:
    """Counts of the table's bounds at work."""

    refused: int = counter("samples counted without context labels because the series limit was reached")
    removed: int = counter("series removed because their pods were deleted")


@dataclass(slots=True)
class _Life:
    witnesses: dict[str, str] = field(default_factory=dict)
    """Addresses by pod, the latest last."""
    is_recent: bool = True
    """Named by a flow since the last sweep."""
    is_gone: bool = False
    is_read: bool = False
    """Read since it was last counted."""


class SeriesTable:
    """Counters by metric, labels and the context of both ends.

    Args:
        limit: Most series with a context. Beyond it flows count without one, so sums stay true.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._plain: dict[tuple[str, Pairs], int] = {}
        self._named: dict[tuple[str, Pairs, Pairs, Pairs], int] = {}
        self._lives: dict[Pairs, _Life] = {}
        self.counters = SeriesCounters()

    def __len__(self) -> int:
        return len(self._named)

    def add(self, metric: str, labels: Pairs, source: End, destination: End, count: int) -> None:
        """Count flows."""
        if source.context or destination.context:
            key = metric, labels, source.context, destination.context
            if key in self._named or len(self._named) < self._limit:
                self._named[key] = self._named.get(key, 0) + count
                self._witness(source)
                self._witness(destination)
                return
            self.counters.refused += count
        self._plain[metric, labels] = self._plain.get((metric, labels), 0) + count

    def read(self, metric: str) -> Series:
        """Return the series of a metric; a scrape reads all metrics at once."""
        for life in self._lives.values():
            life.is_read = True
        plain = [(dict(labels), count) for (name, labels), count in self._plain.items() if name == metric]
        return plain + [(dict(sum(key[1:], ())), count) for key, count in self._named.items() if key[0] == metric]

    def doubted(self, local: Set[Pairs]) -> dict[str, str]:
        """Return addresses by pod, for the contexts that are silent and not of local pods."""
        silent = (life for context, life in self._lives.items() if not life.is_recent and context not in local)
        return {pod: address for life in silent for pod, address in life.witnesses.items()}

    def sweep(self, dead: Set[str], local: Set[Pairs]) -> None:
        """Remove the series of contexts whose pods are dead, as the former sweep found too."""
        ended = set[Pairs]()
        for context, life in self._lives.items():
            is_gone = not life.is_recent and context not in local and life.witnesses.keys() <= dead
            if is_gone and life.is_gone and life.is_read:
                ended.add(context)
            life.is_gone, life.is_recent = is_gone, False
        kept = {key: count for key, count in self._named.items() if ended.isdisjoint(key[2:])}
        self.counters.removed += len(self._named) - len(kept)
        self._named = kept
        self._lives = {context: self._lives[context] for key in kept for context in key[2:] if context}

    def _witness(self, end: End) -> None:
        if not end.context:
            return
        life = self._lives.get(end.context) or self._lives.setdefault(end.context, _Life())
        life.is_recent, life.is_read = True, False
        life.witnesses.pop(end.pod, None)
        life.witnesses[end.pod] = end.address
        if len(life.witnesses) > WITNESSES:
            del life.witnesses[next(iter(life.witnesses))]
