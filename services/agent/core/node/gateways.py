"""Maintains cilia_gateways, the BPF map of the pods' gateway addresses. The BPF programs answer ARP
and NDP for these addresses.
"""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from cilia.abi import maps
from cilia.abi.enums import GatewayFamily
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.base.address import ip_text, is_ipv4, pack_ip, unpack_ip
from services.agent.base.datapath.drift.loop import differences, read_between_writes
from services.agent.base.datapath.drift.reporter import Drift


class GatewayMap:
    """The map cilia_gateways, which holds the pods' gateway for each address family.

    ``read`` has its own file descriptor, so it may run outside the writer's thread, but only in one
    thread at a time.
    """

    def __init__(self, objects: LoadedObject) -> None:
        self._map, self._read_map = objects.map(maps.GATEWAYS), objects.map(maps.GATEWAYS)
        self._entries: dict[GatewayFamily, int] = {}
        self._writes = 0

    def close(self) -> None:
        """Close the map's file descriptors."""
        self._map.close()
        self._read_map.close()

    def write(self, gateways: Iterable[int]) -> None:
        """Set the gateways for which the programs answer ARP and NDP, at most one per family."""
        for gateway in gateways:
            family = GatewayFamily.IPV4 if is_ipv4(gateway) else GatewayFamily.IPV6
            self._map.update(family, pack_ip(gateway))
            self._entries[family] = gateway
        self._writes += 1

    def read(self) -> dict[GatewayFamily, int]:
        """Return the gateways in the kernel, for the families that the agent has written."""
        found = ((family, self._read_map.lookup(family)) for family in tuple(self._entries))
        return {family: unpack_ip(value) for family, value in found if value is not None}

    async def check_drift(self, in_thread: Callable[..., Awaitable[Any]]) -> list[Drift]:
        """Check and repair the map once, and return the differences."""
        found = await read_between_writes(lambda: in_thread(self.read), lambda: self._writes)
        wrong = {} if found is None else differences(found, self._entries)
        if wrong:
            self.write([written for _, written in wrong.values() if written is not None])
        described = (
            f"gateway was {ip_text(present or 0)}, not {ip_text(written or 0)}" for present, written in wrong.values()
        )
        return [Drift("gateways", tuple(described))]
