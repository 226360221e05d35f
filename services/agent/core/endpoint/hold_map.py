"""Reads and writes cilia_holds, the BPF map of the remote pods that a local pod must wait for.

The map is pinned, and is the only record of the holds that outlives the agent.
"""

import asyncio
from array import array
from collections.abc import Mapping
from itertools import islice
from typing import Final

from cilia.abi import maps
from cilia.abi.structs import HOLD_KEY_FORMAT, HoldKey
from cilia.contracts.ids import EndpointId, Revision
from cilia.kernel.datapath.errors import MapFull
from cilia.kernel.datapath.objects import LoadedObject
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
        writes: Counts the changes of the map.
    """

    def __init__(self, objects: LoadedObject) -> None:
        self._map = objects.map(maps.HOLDS)
        self.writes = self._digest = 0
        self.entries: dict[EndpointId, dict[Prefix, Revision]] = {}
        self.reload()
        self.holds_node = self.is_node_held()

    def close(self) -> None:
        """Close the map's file descriptor."""
        self._map.close()

    async def is_intact(self) -> bool:
        """Compare the map's digest in a thread. The result is void if ``writes`` has changed."""
        expected = self._digest + self._map.digest_of([(NODE_KEY, 0)] if self.holds_node else [])
        return await asyncio.to_thread(self._map.digest) == expected % (1 << 64)

    def reload(self) -> None:
        """Replace ``entries`` with those in the kernel."""
        found: dict[EndpointId, dict[Prefix, Revision]] = {}
        for key, revision in self._map.items():
            if key.prefixlen >= ENDPOINT_BITS:
                block = Prefix(unpack_ip(key.address), key.prefixlen - ENDPOINT_BITS)
                found.setdefault(EndpointId(key.endpoint), {})[block] = Revision(revision)
        self.entries = found
        self._digest = sum(self._map.digest_packed(*_pack(*each)) for each in found.items())

    def is_node_held(self) -> bool:
        """Return True if the kernel holds all endpoints."""
        return self._map.lookup(NODE_KEY) is not None

    def hold_node(self, *, is_held: bool) -> None:
        """Hold all endpoints for all nodes, or end that. Their own entries stay.

        Raises:
            MapFull: The map is full.
        """
        self.writes += 1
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
        self.writes += 1
        written = self.entries.setdefault(endpoint, {})
        new = {block: revision for block, revision in blocks.items() if written.get(block) != revision}
        packed = _pack(endpoint, new)
        try:
            self._map.update_packed(*packed, len(new))
        except MapFull as error:
            done = dict(islice(new.items(), error.done))
            self._record(endpoint, done, _pack(endpoint, done))
            raise
        self._record(endpoint, new, packed)
        keys, values = _pack(endpoint, {block: revision for block, revision in written.items() if block not in blocks})
        self._map.delete_packed(keys)
        self._digest -= self._map.digest_packed(keys, values)
        self.entries[endpoint] = dict(blocks)
        if not blocks:
            del self.entries[endpoint]
        return True

    def _record(self, endpoint: EndpointId, new: HeldBlocks, packed: tuple[bytes, bytes]) -> None:
        written = self.entries[endpoint]
        overwritten = _pack(endpoint, {block: written[block] for block in written.keys() & new.keys()})
        self._digest += self._map.digest_packed(*packed) - self._map.digest_packed(*overwritten)
        written.update(new)


def _pack(endpoint: EndpointId, blocks: HeldBlocks) -> tuple[bytes, bytes]:
    """Return the concatenated keys and values. A pod may be held for thousands of nodes."""
    pack = HOLD_KEY_FORMAT.pack
    keys = [pack(ENDPOINT_BITS + block.length, endpoint, pack_ip(block.address)) for block in blocks]
    return b"".join(keys), array("Q", blocks.values()).tobytes()
