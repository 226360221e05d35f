"""Detects reuse of a remote pod's address, so that a new pod does not inherit existing flows.

Pods that local policy distinguishes have an endpoint generation in cilia_ipcache, from which the
BPF programs detect a new owner. The node receives no rows for other pods, so it periodically
requests the generations of the addresses in its flows. A freed address is reused only after a delay
(services/agent/node/pool.py), during which every node has polled.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Set
from random import Random
from typing import Final

from cilia.bus import Bus
from cilia.contracts.identities import Reserved
from cilia.contracts.identity_service import CheckOwners, OwnersChanged
from cilia.contracts.ids import Revision
from cilia.contracts.tables import NOBODY
from cilia.errors import Refused, Unavailable
from services.agent.address import HOST_BITS, Prefix, number, text
from services.agent.ipcache.location import Location

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 30.0
ANSWER_SECONDS: Final = 5.0
AT_ONCE: Final = 4096
"""Addresses of one request."""


class Owners:
    """Numbers of addresses' owners, from one answer to the next. Pure.

    Who has gone stays the owner until another comes. An address that nobody had in two answers is
    nobody's, so that its next owner is another; one answer could miss a pod that is entered anew.
    """

    def __init__(self) -> None:
        self.known: dict[int, int] = {}
        self._missed: set[int] = set()

    def take(self, peers: Iterable[int], changed: Mapping[int, int]) -> None:
        """Take the owners that are not as they were known, of all peers that there are."""
        known, missed = dict[int, int](), set[int]()
        for address in peers:
            before, now = self.known.get(address, 0), changed.get(address, 0)
            if now not in (0, NOBODY):
                known[address] = now
            elif before:
                known[address] = before
            elif address in self._missed:
                known[address] = NOBODY
            else:
                missed.add(address)
        self.known, self._missed = known, missed


class FlowOwners:
    """Asks for owners. ``run`` goes to the supervisor.

    Args:
        peers: Gives the addresses of other nodes' pods that there are flows with.
        put: Takes the numbers of addresses' owners, in place of those before.
        sequence: Gives a revision that has all pods that flows may be with.
    """

    def __init__(
        self,
        bus: Bus,
        peers: Callable[[], Set[int]],
        put: Callable[[Mapping[int, int]], None],
        sequence: Callable[[], int],
        random: Random | None = None,
    ) -> None:
        self._bus = bus
        self._peers = peers
        self._put = put
        self._sequence = sequence
        self._random = random or Random()
        self._owners = Owners()

    def restore(self, entries: Mapping[Prefix, Location]) -> None:
        """Adopt the owners that the previous agent left in the ipcache, until the first check.

        A flow whose peer's entry is pruned forgets the owner, and would stay allowed for the next
        pod at that address. Only entries of ``Reserved.POD`` are written again: the others would
        lose their identity before the table of addresses is complete.
        """
        owned = {prefix.address: each for prefix, each in entries.items() if each.owner and prefix.length == HOST_BITS}
        self._owners.known = {address: each.owner for address, each in owned.items()}
        self._put({address: each.owner for address, each in owned.items() if each.identity == Reserved.POD})

    async def run(self) -> None:
        """Ask now and then until cancelled."""
        while True:
            await asyncio.sleep(CHECK_SECONDS * self._random.uniform(0.8, 1.0))
            try:
                await self.check()
            except (Refused, Unavailable) as error:  # it is asked again
                log.debug("failed to look up the owners of pod addresses, will retry: %s", error)

    async def check(self) -> None:
        """Ask about all peers once.

        Raises:
            Refused, Unavailable: The identity service doesn't tell.
        """
        peers, changed = sorted(self._peers()), dict[int, int]()
        for first in range(0, len(peers), AT_ONCE):
            changed |= await self._ask(peers[first : first + AT_ONCE])
        self._owners.take(peers, changed)
        self._put(self._owners.known)

    async def _ask(self, addresses: Iterable[int]) -> dict[int, int]:
        """Return the numbers that aren't those known."""
        known = tuple((text(address), self._owners.known.get(address, 0)) for address in addresses)
        request = CheckOwners(known, Revision(self._sequence()))
        subject = self._bus.subjects.request("identity", "owners")
        answer = await self._bus.request(subject, request, OwnersChanged, timeout=ANSWER_SECONDS)
        return {number(address): owner for address, owner in answer.owners}
