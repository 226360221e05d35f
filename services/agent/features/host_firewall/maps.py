"""Writes cilia_host_state and cilia_host_guards."""

from collections.abc import Callable, Iterable, Mapping
from socket import IPPROTO_TCP, IPPROTO_UDP
from typing import Final
from zlib import crc32

from cilia.abi import maps
from cilia.abi.enums import GuardPeer, HostConstant, PolicyDirection
from cilia.abi.structs import HostGuardKey, HostState
from cilia.contracts.host_policy import GuardedFlow, PeerClass
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.base.address import HOST_BITS, Prefix, pack_ip, parse_packed, prefix
from services.agent.base.datapath.change import ChangeCounter
from services.agent.features.host_firewall.guards import Server

_CLASSES: Final = {each.value: GuardPeer[each.name] for each in PeerClass}
_NAME_PART_BYTES: Final = 16
_DHCP_SOURCE_PORTS: Final = {67: 68, 68: 67, 547: 546}
"""These guards are open to any address, so they require the source port too."""


class FirewallMaps:
    """The maps. Each write compares with the kernel, so it also repairs drift.

    Args:
        api_servers: Returns the servers that held pods may reach, even from an open node.
        names: Returns the guarded DNS names.
    """

    def __init__(
        self,
        objects: LoadedObject,
        api_servers: Callable[[], Iterable[Server]] = tuple,
        names: Callable[[], Iterable[bytes]] = tuple,
    ) -> None:
        self._api_servers, self._names = api_servers, names
        self._state, self._guards = objects.map(maps.HOST_STATE), objects.map(maps.HOST_GUARDS)
        self._change = ChangeCounter(objects)
        self._snapshot_peers: dict[HostGuardKey, int] = {}

    def close(self) -> None:
        """Close the maps."""
        for each in (self._state, self._guards, self._change):
            each.close()

    def read_state(self) -> HostState | None:
        """Return the versions that the programs enforce; None if the node is open."""
        return self._state.lookup(0)

    def write_state(self, state: HostState | None) -> bool:
        """Switch the versions atomically. Return True if the kernel had others."""
        if state == self.read_state():
            return False
        with self._change.under_way():
            if state is None:
                self._state.delete(0)
            else:
                self._state.update(0, state)
        return True

    def set_snapshot_peers(self, peers: Mapping[str, int]) -> None:
        """Set the numbers of a snapshot's CIDRs, which are written together with the guards."""
        self._snapshot_peers = {_pack_peer(prefix(cidr)): number for cidr, number in peers.items()}

    def write_guards(self, guards: Iterable[GuardedFlow]) -> bool:
        """Add the new guards, and then delete the old ones. Return True if any differed."""
        wanted, found = dict(map(_pack_guard, guards)), dict(self._guards.items())
        for name in self._names() if wanted else ():
            wanted |= _pack_name(name)
        wanted |= dict.fromkeys(map(_pack_unheld, self._api_servers()), 0) | self._snapshot_peers
        if wanted == found:
            return False
        with self._change.under_way():
            self._guards.update_many(wanted.items() - found.items())
            self._guards.delete_many(found.keys() - wanted.keys())
        return True


def _pack_name(name: bytes) -> dict[HostGuardKey, int]:
    """Return the chain of entries that bpf/lib/dns/guarded.h describes."""
    entries, link = {}, 0
    for start in range(0, len(name) + 1, _NAME_PART_BYTES):
        part = name[start : start + _NAME_PART_BYTES].ljust(_NAME_PART_BYTES, b"\0")
        key = HostGuardKey(HostConstant.GUARD_BITS + HOST_BITS, 0, 0, link, GuardPeer.NAME, part)
        entries[key] = link = crc32(part, link) % 0xFFFF + 1
    return entries


def _pack_guard(guard: GuardedFlow) -> tuple[HostGuardKey, int]:
    peer, port = _CLASSES.get(guard.peer, GuardPeer.PREFIX), guard.port or 0
    network = prefix(guard.peer) if peer is GuardPeer.PREFIX else Prefix(0, 0)
    bits = HostConstant.GUARD_BITS + network.length
    key = HostGuardKey(bits, int(guard.egress), guard.protocol, port, peer, pack_ip(network.address))
    return key, _DHCP_SOURCE_PORTS.get(port, 0) if guard.protocol == IPPROTO_UDP else 0


def _pack_peer(network: Prefix) -> HostGuardKey:
    return HostGuardKey(HostConstant.GUARD_BITS + network.length, 0, 0, 0, GuardPeer.SNAPSHOT, pack_ip(network.address))


def _pack_unheld(server: Server) -> HostGuardKey:
    bits, address = HostConstant.GUARD_BITS + HOST_BITS, parse_packed(server.host)
    return HostGuardKey(bits, PolicyDirection.EGRESS, IPPROTO_TCP, server.port, GuardPeer.UNHELD, address)
