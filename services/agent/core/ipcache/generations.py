"""Detects reuse of a remote pod's address, so that a new pod does not inherit existing flows.

Successive pods with the same address have different generation numbers. For pods that a local
policy selects, the number is in the ipcache, and the BPF programs notice when it changes. The node
receives no updates about other pods. It therefore polls the identity component for the generation
of each remote address in its flows.

A freed address is reused only after a delay (services/agent/core/node/pool.py) that lets every
node poll. The flows that a node has opened to the new pod before its poll continue.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Set
from random import Random
from typing import Final, NamedTuple

from cilia.abi import maps
from cilia.abi.structs import EndpointKey, NewOwner
from cilia.bus import Bus
from cilia.contracts.identities import Reserved
from cilia.contracts.identity_service import IDENTITY_OWNERS, CheckOwners
from cilia.contracts.ids import Revision
from cilia.contracts.tables import NOBODY
from cilia.kernel.datapath.clock import TICKS_PER_SECOND, TICKS_WRAP, CoarseClock
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.objects import LoadedObject
from cilia.runtime.errors import Refused, Unavailable
from services.agent.base.address import HOST_BITS, Prefix, ip_text, ip_to_int, pack_ip
from services.agent.core.ipcache.location import Location

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 30.0
REQUEST_TIMEOUT_SECONDS: Final = 5.0
BATCH_SIZE: Final = 4096
"""Maximum number of addresses in one request."""


# Tells the data plane when remote pods took over their addresses (bpf/maps/new_owner.h).


class Takeover(NamedTuple):
    """A pod that has had an address for at least ``age_seconds``."""

    address: int
    owner: int
    age_seconds: float


class NewOwners:
    """The map cilia_new_owners."""

    def __init__(self, objects: LoadedObject) -> None:
        self._objects, self._map = objects, objects.map(maps.NEW_OWNERS)

    def close(self) -> None:
        """Close the map."""
        self._map.close()

    def record(self, takeovers: Iterable[Takeover]) -> None:
        """Keep the flows that are younger than the takeovers. Raises DatapathError."""
        now = CoarseClock(self._objects.program("read_clock")).now()
        for address, owner, age_seconds in takeovers:
            since = (now - min(int(age_seconds * TICKS_PER_SECOND), TICKS_WRAP // 2)) % TICKS_WRAP
            self._map.update(EndpointKey(pack_ip(address)), NewOwner(owner, since))


class EndpointGenerations:
    """Tracks the endpoint generation of each remote address across polls. No I/O.

    A deleted pod remains the owner until another pod gets the address. An address that never had an
    owner is marked NOBODY after two polls, so that its first owner counts as a change. A single
    poll could miss a pod that is being republished.
    """

    def __init__(self) -> None:
        self.known: dict[int, int] = {}
        self._missed: set[int] = set()

    def apply_poll(self, peers: Iterable[int], changed: Mapping[int, int]) -> None:
        """Apply a poll: ``peers`` are all polled addresses, ``changed`` the new generations."""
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


class GenerationPoller:
    """Polls the identity component for the owners of remote addresses. The supervisor runs ``run``.

    Args:
        peers: Returns the addresses of remote pods in this node's flows.
        put: Receives the complete map of address -> endpoint generation.
        sequence: Returns a revision that includes all pods that these flows can involve.
        record: Receives the pods that replace a known owner, before ``put``. Raises DatapathError.
    """

    def __init__(
        self,
        bus: Bus,
        peers: Callable[[], Set[int]],
        put: Callable[[Mapping[int, int]], None],
        sequence: Callable[[], int],
        *,
        record: Callable[[Iterable[Takeover]], None],
        random: Random | None = None,
    ) -> None:
        self._record = record
        self._bus = bus
        self._peers = peers
        self._put = put
        self._sequence = sequence
        self._random = random or Random()
        self._owners = EndpointGenerations()

    def restore(self, entries: Mapping[Prefix, Location]) -> None:
        """Adopt the owners that the previous agent left in the ipcache, until the first check.

        A flow whose peer's entry is pruned forgets the owner, and would stay allowed for the next
        pod at that address. Only entries of ``Reserved.POD`` are written again: the others would
        lose their identity before the table of addresses is complete.
        """
        owned = {
            prefix.address: each
            for prefix, each in entries.items()
            if each.owner and each.identity and prefix.length == HOST_BITS
        }
        self._owners.known = {address: each.owner for address, each in owned.items()}
        self._put({address: each.owner for address, each in owned.items() if each.identity == Reserved.POD})

    async def run(self) -> None:
        """Poll periodically until cancelled."""
        while True:
            await asyncio.sleep(CHECK_SECONDS * self._random.uniform(0.8, 1.0))
            try:
                await self.check()
            except (Refused, Unavailable) as error:  # the next poll retries
                log.debug("failed to check whether remote pod addresses were reused, will retry: %s", error)

    async def check(self) -> None:
        """Poll the owners of all peer addresses once.

        Raises:
            Refused, Unavailable: The request to the identity component failed.
        """
        peers, changed = sorted(self._peers()), dict[int, int]()
        for first in range(0, len(peers), BATCH_SIZE):
            changed |= await self._request_generations(peers[first : first + BATCH_SIZE])
        self._owners.apply_poll(peers, changed)
        self._put(self._owners.known)

    async def _request_generations(self, addresses: Iterable[int]) -> dict[int, int]:
        """Request the endpoint generations that differ from the known ones."""
        known = tuple((ip_text(address), self._owners.known.get(address, 0)) for address in addresses)
        request = CheckOwners(known, Revision(self._sequence()))
        response = await self._bus.call(IDENTITY_OWNERS, request, timeout=REQUEST_TIMEOUT_SECONDS)
        if ages := response.ages:
            try:
                self._record(
                    Takeover(ip_to_int(each), owner, ages[each]) for each, owner in response.owners if each in ages
                )
            except DatapathError as error:  # the old pods' flows must end anyway
                log.warning("failed to keep the flows of pods that reuse an address: %s", error)
        return {ip_to_int(address): owner for address, owner in response.owners}
