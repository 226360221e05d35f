"""Remembers which pods recently had each IP address, so that flows name the right pod. No I/O.

Agents look up the pod names of a flow some time after its packet. By then, the address may already
belong to another pod. This module also collects the address changes that agents must be notified
of, because they cache those names.
"""

import time
from collections import deque
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from cilia.contracts.identity_service import LOCATED_SECONDS, PodsChanged, PreviousPod
from cilia.contracts.tables import Endpoint
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.concurrency.split_dict import SplitDict

KEEP_SECONDS: Final = 120.0
MAX_ENDED: Final = 65_536
MAX_PER_ADDRESS: Final = 4
MAX_REUSED: Final = 1024
"""Maximum number of reused addresses in one announcement. More invalidate all cached names."""
MAX_CHANGED: Final = 64
"""Maximum number of other addresses in one announcement. Cached names of the rest expire by age."""


class _PastAssignment(NamedTuple):
    row: Endpoint
    began: float | None
    ended: float


class AddressHistory:
    """The changes that this replica has seen since it loaded the endpoints.

    Attributes:
        pending: Set when there is a change to announce.
        urgent: Set when a cached name may be that of the wrong pod.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self.pending, self.urgent = Wakeup(), Wakeup()
        self._reused: set[str] = set()
        self._changed: set[str] = set()
        self.reset()

    def reset(self) -> None:
        """Forget the history. Rows noted before the next :meth:`take` have an unknown age."""
        self.began = SplitDict[str, float]()
        self._previous: dict[str, list[_PastAssignment]] = {}
        self._expiry: deque[tuple[str, _PastAssignment]] = deque()
        self._loaded_at: float | None = None
        self.invalidate_all()

    def invalidate_all(self) -> None:
        """Announce that changes may have been missed."""
        self._everything = True
        self.pending.set()
        self.urgent.set()

    def record_change(self, address: str, before: Endpoint | None, after: Endpoint | None) -> None:
        """Record a change of the row that has an address."""
        if before == after or (self._loaded_at is None and before is None and address not in self._previous):
            return
        if before and len(self._changed) < MAX_CHANGED:
            self._changed.add(address)
            self.pending.set()
        if before and after and before.generation == after.generation:
            return
        if before:
            self._end_assignment(address, before)
        if after:
            self._begin_assignment(address)

    def take(self) -> PodsChanged | None:
        """Return the changes since the previous call, if there are any."""
        changes = PodsChanged(tuple(self._reused | self._changed), self._everything)
        self._reused, self._changed, self._everything = set(), set(), False
        if self._loaded_at is None:
            self._loaded_at = self._clock()
        return changes if changes.addresses or changes.everything else None

    def age(self, address: str) -> float | None:
        """Return the seconds since the current pod got an address, if they are known."""
        return self._age(self.began.get(address))

    def minimum_age(self, address: str) -> float | None:
        """Like :meth:`age`, but a pod that was loaded counts from the end of the loading."""
        began = self.began.get(address)
        return self._age(self._loaded_at if began is None else began)

    def previous(self, address: str) -> Iterator[PreviousPod]:
        """Yield the pods that recently had an address, oldest first."""
        for row, began, ended in self._previous.get(address, ()):
            yield PreviousPod(address, row, self._age(began), self._clock() - ended)

    def _age(self, moment: float | None) -> float | None:
        return None if moment is None else self._clock() - moment

    def _begin_assignment(self, address: str) -> None:
        now = self.began[address] = self._clock()
        if (previous := self._previous.get(address)) and now - previous[-1].ended < 2 * LOCATED_SECONDS:
            if len(self._reused) < MAX_REUSED:
                self._reused.add(address)
            else:
                self._everything = True
            self.pending.set()
            self.urgent.set()

    def _end_assignment(self, address: str, row: Endpoint) -> None:
        ended = _PastAssignment(row, self.began.take(address), self._clock())
        self._previous[address] = [*self._previous.get(address, ()), ended][-MAX_PER_ADDRESS:]
        self._expiry.append((address, ended))
        while len(self._expiry) > MAX_ENDED or ended.ended - self._expiry[0][1].ended > KEEP_SECONDS:
            address, expired = self._expiry.popleft()
            if kept := [each for each in self._previous.pop(address) if each is not expired]:
                self._previous[address] = kept
