"""Reads and writes cilia_holds, the BPF map of the remote pods that a local pod must wait for.

The map is pinned, and is the only record of the holds that outlives the agent.
"""

from collections.abc import Mapping
from typing import Final

from cilia.abi import maps
from cilia.abi.structs import HoldKey
from cilia.contracts.ids import EndpointId, Revision
from cilia.datapath.objects import LoadedObject
from services.agent.base.address import Prefix, pack_ip, unpack_ip

ENDPOINT_BITS: Final = 32
HeldBlocks = Mapping[Prefix, Revision]
"""Address block -> the revision that its node must confirm."""
NODE_KEY: Final = HoldKey(0, 0, pack_ip(0))
"""The key that matches every endpoint and address."""


class HoldMap:
    """The map cilia_holds.

    Attributes:
        entries: The entries of each endpoint that has any.
        holds_node: All endpoints are held for all nodes.
    """

    def __init__(self, objects: LoadedObject) -> None:
        self._map = objects.map(maps.HOLDS)
        self.entries = self.read()
        self.holds_node = self.is_node_held()

    def close(self) -> None:
        """Close the map's file descriptor."""
        self._map.close()

    def read(self) -> dict[EndpointId, dict[Prefix, Revision]]:
        """Return the entries in the kernel."""
        found: dict[EndpointId, dict[Prefix, Revision]] = {}
        for key, revision in self._map.items():
            if key.prefixlen >= ENDPOINT_BITS:
                block = Prefix(unpack_ip(key.address), key.prefixlen - ENDPOINT_BITS)
                found.setdefault(EndpointId(key.endpoint), {})[block] = Revision(revision)
        return found

    def is_node_held(self) -> bool:
        """Return True if the kernel holds all endpoints."""
        return self._map.lookup(NODE_KEY) is not None

    def hold_node(self, *, is_held: bool) -> None:
        """Hold all endpoints for all nodes, or end that. Their own entries stay.

        Raises:
            MapFull: The map is full.
        """
        if is_held:
            self._map.update(NODE_KEY, 0)
        else:
            self._map.delete(NODE_KEY)
        self.holds_node = is_held

    def replace(self, endpoint: EndpointId, blocks: HeldBlocks) -> bool:
        """Replace an endpoint's entries, and return True if that changed any.

        New entries are written first, so no packet passes that both versions hold back.

        Raises:
            MapFull: The map is full. The endpoint keeps its previous entries.
        """
        if self.entries.get(endpoint, {}) == blocks:
            return False
        written = self.entries.setdefault(endpoint, {})
        for block, revision in blocks.items() - written.items():
            self._map.update(_key(endpoint, block), revision)
            written[block] = revision
        for block in written.keys() - blocks.keys():
            self._map.delete(_key(endpoint, block))
            del written[block]
        if not written:
            del self.entries[endpoint]
        return True


def _key(endpoint: EndpointId, block: Prefix) -> HoldKey:
    return HoldKey(ENDPOINT_BITS + block.length, endpoint, pack_ip(block.address))
