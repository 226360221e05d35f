"""Tells the data plane when remote pods took over their addresses (bpf/maps/new_owner.h)."""

from collections.abc import Iterable
from typing import NamedTuple

from cilia.abi import maps
from cilia.abi.structs import EndpointKey, NewOwner
from cilia.kernel.datapath.clock import TICKS_PER_SECOND, TICKS_WRAP, CoarseClock
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.base.address import pack_ip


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
