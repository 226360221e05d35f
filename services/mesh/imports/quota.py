"""Limits how much of etcd, memory and the agents' maps one remote cluster may use."""

import asyncio
from collections import Counter
from dataclasses import dataclass
from typing import Final

from services.mesh.config import Config
from services.mesh.imports.rows import Candidate, Kind

ROW_BYTES: Final = 400
"""Approximate memory overhead of a row, in addition to its key and value."""
MEMORY_FACTOR: Final = 4
"""Memory limit for a cluster's rows, including refused rows, as a multiple of ``most_bytes``."""
READ_RATE_FACTOR: Final = 32
"""The read rate limit, as a multiple of the write rate limit ``most_bytes_per_second``."""
COUNTED_KINDS: Final = (Kind.NODES, Kind.IDENTITIES, Kind.ENDPOINTS, Kind.BACKENDS)
"""Kinds with a quota. The encryption progress is one small row, which must always fit."""


def memory_cost(key: str, value: bytes | None) -> int:
    """Return the bytes of memory that a row, or its removal, takes while it is held."""
    return ROW_BYTES + len(key) + len(value or b"")


def max_held_bytes(config: Config) -> int:
    """Return the maximum estimated memory of one remote cluster's export."""
    return MEMORY_FACTOR * config.most_bytes


class Quota:
    """Tracks one remote cluster's usage against its limits."""

    def __init__(self, config: Config) -> None:
        self._limits = {name: getattr(config, f"most_{name}") for name in (*COUNTED_KINDS, "blocks", "bytes")}
        self.used: Counter[str] = Counter()
        """The number of rows of each kind, and the totals of blocks and bytes."""

    def exceeded_limit(self, kind: Kind, key: str, row: Candidate) -> str:
        """Describe the limit that an additional row would exceed; empty if the row fits."""
        for name, cost in _costs(kind, key, row):
            if self.used[name] + cost > self._limits[name]:
                return (
                    f"its cluster exceeds the limit of {self._limits[name]:,} "
                    f"{name} (the mesh component's setting most_{name})"
                )
        return ""

    def add(self, kind: Kind, key: str, row: Candidate, times: int) -> None:
        """Add a row to the usage (``times`` is 1), or subtract it (-1)."""
        for name, cost in _costs(kind, key, row):
            self.used[name] += cost * times


def _costs(kind: Kind, key: str, row: Candidate) -> tuple[tuple[str, int], ...]:
    if kind not in COUNTED_KINDS:
        return ()
    return (kind, 1), ("blocks", len(row.blocks)), ("bytes", len(key) + len(row.value))


@dataclass(slots=True)
class TokenBucket:
    """A token bucket for one cluster's changes, which cost CPU time and space in etcd's history."""

    per_second: float
    burst: float
    _debt: float = 0.0
    _then: float = 0.0

    async def spend(self, amount: float) -> float:
        """Consume tokens, sleep until any deficit is repaid, and return the seconds slept."""
        now = asyncio.get_running_loop().time()
        self._debt = max(0.0, self._debt - (now - self._then) * self.per_second) + amount
        self._then = now
        if seconds := max(0.0, self._debt - self.burst) / self.per_second:
            await asyncio.sleep(seconds)
        return seconds
