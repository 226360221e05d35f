"""Computes a simulated node's verdicts by reading its maps as the BPF programs would.

A packet carries its sender's identity to the destination node. That node evaluates the currently
active version of the receiver's policy (bpf/lib/lookup/policy.h).
"""

from typing import Final

from cilia.abi import maps
from cilia.abi.structs import Endpoint, EndpointKey
from cilia.contracts.ids import Identity
from cilia.policy.engine.verdict import StateLookup
from laboratory.simulation.kernel.node import MemoryNode
from services.agent.address import Prefix, number, packed, unpacked
from services.agent.policy.maps import PolicyMaps

TCP: Final = 6


class Verdicts:
    """Verdicts of one node on first packets."""

    def __init__(self, node: MemoryNode) -> None:
        self._endpoints = node.objects.map(maps.ENDPOINTS)
        self._ipcache = node.objects.map(maps.IPCACHE)
        self._policy = PolicyMaps(node.objects.loaded)
        self._lookups: dict[int, StateLookup | None] = {}
        self._found: dict[str, bool] = {}

    def renew(self) -> None:
        """Clear the caches after the node's maps have changed."""
        self._lookups.clear()
        self._found.clear()

    def endpoint(self, address: str) -> Endpoint | None:
        """Return the endpoint map's entry for a local pod."""
        return self._endpoints.lookup(EndpointKey(packed(number(address))))

    def finds(self, address: str) -> bool:
        """Return True if an address is a local pod's, or has a tunnel endpoint in the ipcache."""
        if address not in self._found:
            self._found[address] = self.endpoint(address) is not None or self._is_behind_tunnel(address)
        return self._found[address]

    def _is_behind_tunnel(self, address: str) -> bool:
        wanted = Prefix(number(address))
        entries = {Prefix(unpacked(key.address), key.prefixlen): entry for key, entry in self._ipcache.items()}
        matching = [prefix for prefix in entries if prefix.holds(wanted)]
        return bool(matching and entries[max(matching, key=lambda prefix: prefix.length)].tunnel)

    def lets_in(self, identity: int, address: str, port: int) -> bool:
        """Return True if the pod at ``address`` accepts TCP from an identity on a port."""
        endpoint = self.endpoint(address)
        if endpoint is None or not endpoint.policy_slot:
            return False
        lookup = self._lookup(endpoint.policy_slot)
        if lookup is None:
            return False
        return lookup.decide(Identity(identity), egress=False, protocol=TCP, port=port).allowed

    def _lookup(self, slot: int) -> StateLookup | None:
        """Return a slot's active policy, or None if it has none, which denies everything."""
        if slot not in self._lookups:
            policy, found = self._policy, self._policy.read_slot(slot)
            is_due = found.policy_epoch and policy.policy_epoch >= found.policy_epoch
            version = found.next if is_due else found.current
            self._lookups[slot] = StateLookup(policy.read_entries(slot)) if version.revision else None
        return self._lookups[slot]
