"""Reads per-CPU BPF maps, such as counters, and sums the values of all CPUs."""

import errno
from collections.abc import Sequence
from typing import Any, cast

from cilia.abi.codec import K, V
from cilia.kernel.datapath.errors import MapError
from cilia.kernel.datapath.map_info import align8
from cilia.kernel.datapath.maps import Map


class PerCpuMap(Map[K, V]):
    """A per-CPU map whose lookups return the sum over all CPUs.

    Values are integers, or structs of integers, which are summed field by field. Only BPF programs
    write to the map.
    """

    def lookup(self, key: K) -> V | None:
        """Return the sum for ``key``, or None."""
        data = self.lookup_bytes(self._pack_key(key))
        return None if data is None else self._sum(memoryview(data))

    def items(self) -> list[tuple[K, V]]:
        """Return all entries, summed over CPUs. Most entries are zero, and skip the summing."""
        nothing = bytes(self.element_bytes)
        zero, unpack = self._sum(memoryview(nothing)), self.layout.key.unpack
        return [(unpack(key), zero if values == nothing else self._sum(values)) for key, values in self.pairs()]

    def update_packed(self, keys: bytes | bytearray, values: bytes | bytearray, count: int) -> None:
        """Always raise MapError, because only BPF programs may write to this map."""
        raise MapError(self.name, "update read-only", errno.EPERM)

    def update(self, key: K, value: V) -> None:
        """Always raise MapError, because only BPF programs may write to this map."""
        raise MapError(self.name, "update read-only", errno.EPERM, self._pack_key(key))

    def _sum(self, data: memoryview) -> V:
        size, unpack = self.layout.value.size, self.layout.value.unpack
        return sum_values([unpack(data[at : at + size]) for at in range(0, len(data), align8(size))])


def sum_values(values: Sequence[V]) -> V:
    """Return the sum of integers, or of structs field by field."""
    if not isinstance(values[0], tuple):
        return cast(V, sum(cast(Sequence[int], values)))
    sums = map(sum, zip(*cast(Sequence[tuple[int, ...]], values), strict=True))
    return cast(V, cast(Any, type(values[0]))(*sums))
