"""Caches which remote pod had an address at a given time, so that flow events can show pod names.

The identity component reports the current and recent pods of an address, and announces when that
response is out of date. The cache therefore needs no polling. Times are in ns of CLOCK_MONOTONIC,
like those of events. Responses give times as ages instead of timestamps, so the machines' clocks
need not agree.
"""

import logging
from collections import OrderedDict, defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from math import inf
from typing import Final, NamedTuple

from cilia.contracts.identity_service import LOCATED_SECONDS, PodsLocated
from cilia.contracts.mesh import cluster_of
from cilia.contracts.tables import Endpoint
from cilia.kernel.datapath.clock import ktime_ns
from cilia.runtime.errors import Refused, Unavailable
from services.agent.base.address import ip_to_int
from services.agent.core.node.lookup_cache import BATCH_SIZE, MAX_ENTRIES, SILENCE_SECONDS
from services.agent.core.node.pool import REUSE_DELAY_SECONDS

log = logging.getLogger(__name__)

SECOND: Final = 1_000_000_000
DOUBTFUL_NS: Final = SECOND
"""Lifetime of a response that has no pod, or one with another identity than the packets."""
LAG_NS: Final = SECOND
"""Time by which a pod's first packet may precede its row, above all in a mesh."""


class RemotePod(NamedTuple):
    """A pod of another node, and the longest period in which it may have had an address."""

    row: Endpoint
    labels: tuple[str, ...]
    since: float
    until: float


class _Entry(NamedTuple):
    pods: Sequence[RemotePod]
    """Oldest first."""
    requested: int
    valid_until: float
    """Later events get no name from the entry, even if it cannot be refreshed."""
    is_stale: bool = False


class RemotePods:
    """Pods by address and time.

    Attributes:
        version: Changes whenever a name that was returned may be out of date.
    """

    def __init__(
        self, locate: Callable[[Sequence[int]], Awaitable[PodsLocated]], clock: Callable[[], int] = ktime_ns
    ) -> None:
        self._locate = locate
        self._clock = clock
        self._entries: OrderedDict[int, _Entry] = OrderedDict()
        self._in_flight: dict[object, set[int]] = {}
        """Addresses that were invalidated during each pending request."""
        self._suspect_before = -inf
        self._silent_until = 0.0
        self.version = 0

    def at(self, address: int, time_ns: int, identity: int = 0) -> RemotePod | None:
        """Return the pod that had an address at a time; None if that is not certain.

        Args:
            identity: The pod's identity according to the packet; 0 if the packet does not show it.
        """
        entry = self._entries.get(address)
        if entry is None or time_ns > entry.valid_until:
            return None
        pods = _candidates(entry.pods, time_ns)
        fitting = [pod for pod in pods if identity in (0, pod.row.identity)]
        if not fitting and time_ns <= entry.requested + DOUBTFUL_NS:
            # A pod of this cluster has its row before it sends, so it was merely relabelled.
            fitting = [pod for pod in pods if not cluster_of(pod.row.node)]
        return fitting[-1] if len({pod.row.generation for pod in fitting}) == 1 else None

    def is_absent(self, address: int, time_ns: int) -> bool:
        """Return True if the identity component reported that no pod had an address at a time."""
        entry = self._entries.get(address)
        return entry is not None and time_ns <= entry.valid_until and not _candidates(entry.pods, time_ns)

    def changed_ns(self, address: int) -> float:
        """Return the time after which all events of an address have the same name."""
        if (entry := self._entries.get(address)) is None:
            return -inf
        if entry.is_stale:
            return inf
        return max((pod.since if pod.until == inf else pod.until for pod in entry.pods), default=-inf)

    def invalidate(self, addresses: Iterable[int]) -> None:
        """End the cached names of addresses that have changed."""
        for address in addresses:
            for changed in self._in_flight.values():
                changed.add(address)
            if entry := self._entries.get(address):
                self._entries[address] = entry._replace(valid_until=entry.requested, is_stale=True)
                self.version += 1

    def mark_all_stale(self) -> None:
        """Refresh every entry before its next use, because announcements may have been missed."""
        self._suspect_before, self._silent_until = self._clock(), 0
        self.version += 1

    async def fetch_missing(self, identities: Mapping[int, int]) -> None:
        """Request the pods that are unknown or out of date.

        Args:
            identities: Address -> its identity according to the packets, or 0.
        """
        now = self._clock()
        if now < self._silent_until:
            return
        wanted = [address for address, identity in identities.items() if self._needs_refresh(address, identity, now)]
        try:
            for first in range(0, len(wanted), BATCH_SIZE):
                await self._refresh(wanted[first : first + BATCH_SIZE])
        except (Refused, Unavailable) as error:
            log.info("failed to look up names of other nodes' pods, will retry: %s", error)
            self._silent_until = self._clock() + SILENCE_SECONDS * SECOND
        while len(self._entries) > MAX_ENTRIES:
            self._entries.popitem(last=False)

    def _needs_refresh(self, address: int, identity: int, now: int) -> bool:
        entry = self._entries.get(address)
        if entry is None or entry.is_stale or entry.requested <= self._suspect_before:
            return True
        fits = any(pod.until == inf and identity in (0, pod.row.identity) for pod in entry.pods)
        return now - entry.requested >= (LOCATED_SECONDS * SECOND if fits else DOUBTFUL_NS)

    async def _refresh(self, addresses: Sequence[int]) -> None:
        request, sent = object(), self._clock()
        changed = self._in_flight[request] = set()
        try:
            pods = _read(await self._locate(addresses), sent, self._clock())
        finally:
            del self._in_flight[request]
        for address in addresses:
            self._entries[address] = _Entry(pods.get(address, ()), sent, sent + REUSE_DELAY_SECONDS * SECOND)
            self._entries.move_to_end(address)
        self.invalidate(changed.intersection(addresses))


def _candidates(pods: Sequence[RemotePod], time_ns: int) -> list[RemotePod]:
    """Return the pods that may have had their address at a time."""
    unended = [pod for pod in pods if pod.since - LAG_NS <= time_ns <= pod.until]
    if len(pods) > 1 and time_ns < pods[0].since:
        return []  # the history may lack earlier pods
    return [pod for pod in unended if pod.since <= time_ns or cluster_of(pod.row.node)] or unended[:1]


def _read(located: PodsLocated, sent: int, received: int) -> Mapping[int, Sequence[RemotePod]]:
    """Convert the ages in a response, which was computed between two times, to periods."""
    pods = defaultdict[int, list[RemotePod]](list)

    def add(address: str, row: Endpoint, age: float | None, until: float) -> None:
        since = -inf if age is None else sent - age * SECOND
        pods[ip_to_int(address)].append(RemotePod(row, located.labels.get(row.identity, ()), since, until))

    for each in located.previous:
        add(each.address, each.endpoint, each.began_seconds, received - each.ended_seconds * SECOND)
    for row in located.endpoints:
        for address in filter(None, (row.ipv4, row.ipv6)):
            add(address, row, located.ages.get(address), inf)
    return pods
