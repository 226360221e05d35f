"""Limits the number of backends from remote clusters, so that they fit into the nodes' BPF maps.

A local Service that does not fit is rejected when it is applied, but remote backends get no such
check. They are therefore used only until a map is half full, which leaves space for updates.

If they do not all fit, every cluster gets the same limit per Service and address family: the
largest power of two that fits. The cluster with the most backends is thus cut first, and cannot
displace a smaller one. The limit depends only on the current state, so all replicas agree on it.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator
from typing import Final

from cilia.contracts.services import MAX_BACKENDS, Service
from cilia.model.allocation.entry_counts import MAPS, NO_ENTRIES, EntryCounts, adjust_total, required_entries
from cilia.model.allocation.index import assign
from cilia.runtime.net.spans import family_of
from services.loadbalancer.tables.members import SEVERITY, Member

LIMITS: Final = (0, *(1 << bits for bits in range(17)))
EntriesByLimit = tuple[EntryCounts, ...]
"""Demand under each of LIMITS."""
NO_ENTRIES_BY_LIMIT: Final[EntriesByLimit] = (NO_ENTRIES,) * len(LIMITS)


class RemoteBackendQueues:
    """A Service's remote members, in one queue per cluster and IP family, healthiest first.

    Attributes:
        limit: The number of members of each queue that become backends.
        counts: The total number of backends that each of LIMITS would allow.
    """

    def __init__(self) -> None:
        self._queues: dict[tuple[str, int], list[tuple[int, str]]] = {}
        self._length = self.limit = 0
        self.counts = [0] * len(LIMITS)

    @property
    def excluded_count(self) -> int:
        """Number of members beyond the limit."""
        return self._length - self.counts[LIMITS.index(self.limit)]

    def add(self, member: Member) -> list[str]:
        """Add a member; return the address that it may have pushed beyond the limit."""
        queue = self._queues.setdefault(_queue_of(member), [])
        insort(queue, _sort_key(member))
        self._count(len(queue), 1)
        return [address for _, address in queue[self.limit : self.limit + 1]]

    def remove(self, member: Member) -> list[str]:
        """Remove a member; return the address that may have moved within the limit."""
        queue = self._queues[_queue_of(member)]
        self._count(len(queue), -1)
        moved = [address for _, address in queue[self.limit : self.limit + 1]]
        del queue[bisect_left(queue, _sort_key(member))]
        assign(self._queues, _queue_of(member), queue or None)
        return moved

    def set_limit(self, limit: int) -> list[str]:
        """Change the limit; return the addresses that it admits or excludes as a result."""
        low, high = sorted((self.limit, limit))
        self.limit = limit
        return [address for queue in self._queues.values() for _, address in queue[low:high]] if low < high else []

    def is_within_limit(self, member: Member) -> bool:
        """Return True if a member is within the limit."""
        return bisect_left(self._queues[_queue_of(member)], _sort_key(member)) < self.limit

    def addresses_of(self, cluster: str) -> Iterator[str]:
        """Yield the addresses that a cluster has within the limit."""
        for family in (4, 6):
            yield from (address for _, address in self._queues.get((cluster, family), ())[: self.limit])

    def _count(self, length: int, step: int) -> None:
        self._length += step
        for level in range(bisect_left(LIMITS, length), len(LIMITS)):
            self.counts[level] += step


def _queue_of(member: Member) -> tuple[str, int]:
    return member.cluster, family_of(member.listed.address)


def _sort_key(member: Member) -> tuple[int, str]:
    return SEVERITY(member.listed.state), member.listed.address


class RemoteBackendQuota:
    """Tracks the map entries that the remote members of all Services need.

    Attributes:
        level: The index of the current limit in LIMITS.
        ceilings: For each Service, the index of the largest limit that respects MAX_BACKENDS.
    """

    def __init__(self) -> None:
        self.level = len(LIMITS) - 1
        self.ceilings: dict[str, int] = {}
        self._demands: dict[str, EntriesByLimit] = {}
        self._total = NO_ENTRIES_BY_LIMIT

    @property
    def required_entries(self) -> EntryCounts:
        """An upper bound on the map entries that remote backends use."""
        return self._total[self.level]

    def limit_of(self, name: str) -> int:
        """Return the limit of a Service's queues."""
        return LIMITS[min(self.level, self.ceilings[name])]

    def claim(self, name: str, service: Service, queues: RemoteBackendQueues, own: int) -> None:
        """Record the demands of a Service that has ``own`` members in the local cluster."""
        ceiling = max(level for level, count in enumerate(queues.counts) if count <= max(MAX_BACKENDS - own, 0))
        counts, bare = [min(count, queues.counts[ceiling]) for count in queues.counts], required_entries(service, 0)
        demands = {
            count: adjust_total(NO_ENTRIES, bare, required_entries(service, count * len(service.ports)))
            for count in {*counts}
        }
        self.release(name)
        self.ceilings[name], self._demands[name] = ceiling, tuple(map(demands.__getitem__, counts))
        self._total = tuple(map(adjust_total, self._total, NO_ENTRIES_BY_LIMIT, self._demands[name]))

    def release(self, name: str) -> None:
        """Forget a Service's demands."""
        if self.ceilings.pop(name, None) is not None:
            self._total = tuple(map(adjust_total, self._total, self._demands.pop(name), NO_ENTRIES_BY_LIMIT))

    def choose_limit(self, own: EntryCounts) -> bool:
        """Choose the largest limit that fits next to the local demand; return True if it
        changed.
        """
        spare = [max(layout.max_entries // 2 - entries, 0) for layout, entries in zip(MAPS, own, strict=True)]
        before, self.level = self.level, len(LIMITS) - 1
        while any(entries > free for entries, free in zip(self.required_entries, spare, strict=True)):
            self.level -= 1
        return self.level != before
