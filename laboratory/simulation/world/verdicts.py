"""Computes a simulated node's verdicts by reading its maps as the BPF programs would.

The sender's node evaluates egress against the identity that its ipcache has for the destination.
The receiver's node evaluates ingress against the identity in the tunnel header or, with native
routing, in its own ipcache (bpf/lib/lookup/locate.h and policy.h). No reply is needed.
"""

from collections.abc import Callable
from functools import cache
from ipaddress import IPv4Address
from typing import Final

from cilia.abi import maps
from cilia.abi.enums import IpcacheFlag
from cilia.abi.structs import Endpoint, EndpointKey, IpcacheEntry
from cilia.contracts.identities import Reserved, is_any_pod
from cilia.contracts.ids import Identity
from cilia.contracts.shared_sets import REFERENCE_KEYS
from cilia.model.policy.engine.verdict import StateLookup
from laboratory.simulation.kernel.node import MemoryNode
from services.agent.base.address import Prefix, ip_to_int, pack_ip, unpack_ip
from services.agent.core.endpoint.hold_map import ENDPOINT_BITS, NODE_KEY
from services.agent.core.policy.maps import PolicyMaps

TCP: Final = 6
_parse: Final = cache(IPv4Address)
Allows = Callable[[int, int, bool], bool]
"""The verdict of one policy, given the peer's identity, the port, and whether it is egress."""


class Verdicts:
    """Verdicts of one node on first packets."""

    def __init__(self, node: MemoryNode, *, is_native: bool) -> None:
        self.devices = node.devices
        self._is_native = is_native
        self._endpoints = node.objects.map(maps.ENDPOINTS)
        self._ipcache = node.objects.map(maps.IPCACHE)
        self._holds = node.objects.map(maps.HOLDS)
        self._policy = PolicyMaps(node.objects.loaded)
        self._lookups: dict[int, Allows | None] = {}
        self._local: dict[str, Endpoint | None] = {}
        self._found: dict[str, IpcacheEntry | None] = {}

    def renew(self, map_name: str) -> None:
        """Clear the cache of a map that has changed."""
        caches = {maps.IPCACHE.name: self._found.clear, maps.ENDPOINTS.name: self._local.clear}
        caches.get(map_name, self._lookups.clear)()

    def endpoint(self, address: str) -> Endpoint | None:
        """Return the endpoint map's entry for a local pod."""
        if address not in self._local:
            self._local[address] = self._endpoints.lookup(EndpointKey(pack_ip(ip_to_int(address))))
        return self._local[address]

    def delivers(self, source: str, there: "Verdicts", destination: str, port: int) -> bool:
        """Return True if a local pod's packet arrives at a pod of the node ``there``."""
        sender, receiver = self.endpoint(source), there.endpoint(destination)
        if sender is None or receiver is None:
            return False
        claimed = sender.identity if there is self else self._carry(sender, source, there, destination)
        peer = self._identity(destination)
        if claimed is None or self._is_held(sender, destination, peer) or there._is_held(receiver, source, claimed):
            return False
        return self._allows(sender, peer, port, egress=True) and there._allows(receiver, claimed, port, egress=False)

    def _is_held(self, endpoint: Endpoint, address: str, identity: int) -> bool:
        """Return True if a local pod must wait for the node of a peer (bpf/lib/policy/hold.h)."""
        keys = (key for key, _ in self._holds.items() if key.endpoint == endpoint.id)
        blocks = (Prefix(unpack_ip(key.address), key.prefixlen - ENDPOINT_BITS) for key in keys)
        is_listed = self._holds.lookup(NODE_KEY) is not None or any(
            each.holds(Prefix(ip_to_int(address))) for each in blocks
        )
        return is_listed and is_any_pod(Identity(identity)) and not self.endpoint(address)

    def _carry(self, sender: Endpoint, source: str, there: "Verdicts", destination: str) -> int | None:
        """Return the sender's identity as another node sees it; None if the packet is lost."""
        if (
            self.endpoint(destination)
            or there.endpoint(source)
            or self._is_closed(destination)
            or there._is_closed(source)
        ):
            return None
        if not self._is_native or self.devices.own.encryption.encrypts:
            return sender.identity if self._is_behind(destination, there) and there._is_behind(source, self) else None
        address = _parse(destination)
        gateways = (route.gateway for network, route in self.devices.routes.held.items() if address in network)
        return there._identity(source) if there.devices.ipv4 in gateways else None

    def _is_closed(self, address: str) -> bool:
        entry = self._find(address)
        return entry is not None and bool(entry.flags & IpcacheFlag.UNPLACED)

    def _is_behind(self, address: str, node: "Verdicts") -> bool:
        entry = self._find(address)
        return entry is not None and _parse(entry.tunnel) == _parse(node.devices.ipv4)

    def _identity(self, address: str) -> int:
        entry = self.endpoint(address) or self._find(address)
        return entry.identity if entry else Reserved.WORLD

    def _find(self, address: str) -> IpcacheEntry | None:
        """Return the ipcache's longest match for an address."""
        if address not in self._found:
            wanted = Prefix(ip_to_int(address))
            entries = self._ipcache.items()
            found = {
                key.prefixlen: each
                for key, each in entries
                if Prefix(unpack_ip(key.address), key.prefixlen).holds(wanted)
            }
            self._found[address] = found[max(found)] if found else None
        return self._found[address]

    def _allows(self, endpoint: Endpoint, peer: int, port: int, *, egress: bool) -> bool:
        lookup = self._lookup(endpoint.policy_slot) if endpoint.policy_slot else None
        return lookup is not None and lookup(peer, port, egress)

    def _lookup(self, slot: int) -> Allows | None:
        """Return a slot's active policy, or None if it has none, which denies everything."""
        if slot not in self._lookups:
            policy, found = self._policy, self._policy.read_slot(slot)
            is_due = found.policy_epoch and policy.policy_epoch >= found.policy_epoch
            version = found.next if is_due else found.current
            self._lookups[slot] = self._read(slot) if version.revision else None
        return self._lookups[slot]

    def _read(self, slot: int) -> Allows:
        entries = self._policy.read_entries(slot)
        slots = {entries[key].cookie: entries[key].precedence >> 1 for key in REFERENCE_KEYS if key in entries}
        lookup = StateLookup(entries, rows_of_set=lambda shared: self._policy.read_entries(slots[shared]))
        return cache(lambda peer, port, egress: lookup.decide(peer, egress=egress, protocol=TCP, port=port).allowed)
