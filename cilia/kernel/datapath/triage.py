"""Filters batches of conntrack and NAT entries in C, to speed up garbage collection.

Most entries of a large table are clearly still in use. The filters only count those, and return the
remaining entries for Python to decode. They modify the batch in place. The fake tables that tests
use are not filtered.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from struct import iter_unpack
from typing import Final, NamedTuple

from cilia.kernel.datapath.clock import TICKS_PER_SECOND, TICKS_WRAP
from cilia.kernel.datapath.descriptor import ffi, lib
from cilia.kernel.datapath.raw_map import RawMap
from cilia.kernel.datapath.table import RawTable

ADDRESS_BYTES: Final = 16
Batch = tuple[memoryview, memoryview]


class MinLifetimes(NamedTuple):
    """Lower bounds of the idle timeouts of conntrack entries, in seconds."""

    established_tcp: int
    closed_tcp: int
    other: int


class FlowTriage:
    """The filter for one garbage collection pass (sweep) over the conntrack tables.

    Args:
        sweep: Number of the sweep. Entries that were created during it are not counted.
        gone: Addresses of deleted pods. Their entries are always returned.
        found: Receives the number of live entries, by the index of their quota.
    """

    def __init__(
        self,
        lifetimes: MinLifetimes,
        *,
        sweep: int,
        gone: Collection[bytes],
        first_prefix_identity: int,
        found: Counter[int],
    ) -> None:
        ticks = (min(int(each * TICKS_PER_SECOND), TICKS_WRAP // 2) for each in lifetimes)
        self._gone = ffi.new("char[]", b"".join(gone))
        self._state = ffi.new("struct cilia_triage *", (*ticks, 0, sweep, first_prefix_identity, self._gone, len(gone)))
        self._found = found
        self._peers: set[tuple[bytes]] = set()

    def peers(self) -> list[bytes]:
        """Return the addresses of the remote pods in the live entries."""
        return [address for (address,) in self._peers]

    def gc_candidates(self, table: RawMap, batch: Batch, now_ticks: int) -> Batch:
        """Return the entries of a batch that may have to be deleted, or need special counting."""
        if not isinstance(table, RawTable):
            return batch
        state, count = self._state, len(batch[0]) // table.key_bytes
        shares, peers = ffi.new("uint32_t[]", count), ffi.new("char[]", 2 * count * ADDRESS_BYTES)
        state.now, state.shares, state.peers = now_ticks % TICKS_WRAP, shares, peers
        left = lib.cilia_triage_flows(table.native(), state, *map(ffi.from_buffer, batch), count)
        self._found.update(ffi.unpack(shares, state.share_count))
        self._peers.update(iter_unpack(f"{ADDRESS_BYTES}s", ffi.buffer(peers, state.peer_count * ADDRESS_BYTES)))
        return _first_entries(table, batch, left)


def world_flows(batch: Batch, key_bytes: int) -> Iterable[tuple[bytes, bytes]]:
    """Return the addresses of pod and peer for each allowed flow from a local pod to the world."""
    count = len(batch[0]) // key_bytes
    pairs = ffi.new("char[]", 2 * count * ADDRESS_BYTES)
    found = lib.cilia_world_flows(key_bytes, *map(ffi.from_buffer, batch), count, pairs)
    return iter_unpack(f"{ADDRESS_BYTES}s" * 2, ffi.buffer(pairs, 2 * found * ADDRESS_BYTES))


def nat_gc_candidates(nat: RawMap, batch: Batch, *, ct4: RawMap, ct6: RawMap) -> tuple[Batch, int]:
    """Return the NAT entries that may be unused, and how many of the others use a pod's quota."""
    if not (isinstance(ct4, RawTable) and isinstance(ct6, RawTable)):
        return batch, 0
    count, charged = len(batch[0]) // nat.key_bytes, ffi.new("uint32_t *")
    left = lib.cilia_triage_mappings(
        nat.fileno(), ct4.native(), ct6.native(), *map(ffi.from_buffer, batch), count, charged
    )
    return _first_entries(nat, batch, left), charged[0]


def _first_entries(table: RawMap, batch: Batch, count: int) -> Batch:
    return batch[0][: count * table.key_bytes], batch[1][: count * table.element_bytes]
