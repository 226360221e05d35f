"""Verdicts of a node in memory: its maps, read as the programs read them.

A packet carries its sender's identity to another node; there the policy of the receiver's slot
decides about it (bpf/lib/lookup/policy.h), in the version that is in force.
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
        """Note that maps of the node have changed."""
        self._lookups.clear()
        self._found.clear()

    def endpoint(self, address: str) -> Endpoint | None:
        """Return what the programs know of a pod of the node."""
        return self._endpoints.lookup(EndpointKey(packed(number(address))))

    def finds(self, address: str) -> bool:
        """Tell whether the node knows where a pod is: here, or behind a tunnel."""
        if address not in self._found:
            self._found[address] = self.endpoint(address) is not None or self._is_behind_tunnel(address)
        return self._found[address]

    def _is_behind_tunnel(self, address: str) -> bool:
        wanted = Prefix(number(address))
        entries = {Prefix(unpacked(key.address), key.prefixlen): entry for key, entry in self._ipcache.items()}
        matching = [prefix for prefix in entries if prefix.holds(wanted)]
        return bool(matching and entries[max(matching, key=lambda prefix: prefix.length)].tunnel)

    def lets_in(self, identity: int, address: str, port: int) -> bool:
        """Tell whether a pod hears a peer on a port."""
        endpoint = self.endpoint(address)
        if endpoint is None or not endpoint.policy_slot:
            return False
        lookup = self._lookup(endpoint.policy_slot)
        if lookup is None:
            return False
        return lookup.decide(Identity(identity), egress=False, protocol=TCP, port=port).allowed

    def _lookup(self, slot: int) -> StateLookup | None:
        """Return the policy in force in a slot; None: none is, which denies all."""
        if slot not in self._lookups:
            policy, found = self._policy, self._policy.read_slot(slot)
            is_due = found.policy_epoch and policy.policy_epoch >= found.policy_epoch
            version = found.next if is_due else found.current
            self._lookups[slot] = StateLookup(policy.read_entries(slot)) if version.revision else None
        return self._lookups[slot]
