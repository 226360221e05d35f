"""Limits how much of etcd, memory and the agents' maps one remote cluster may use."""

import asyncio
from collections import Counter
from dataclasses import dataclass
from typing import Final

from services.mesh.config import Config
from services.mesh.imports.rows import Candidate, Kind

ROW_BYTES: Final = 400
"""Memory of a row beside its key and value, about."""
HELD: Final = 4
"""Memory for a cluster's rows, refused ones too, as a multiple of the bytes that may be stored."""
READ: Final = 32
"""Weight that is read in a second, as a multiple of the bytes that may be written in one."""
COUNTED: Final = (Kind.NODES, Kind.IDENTITIES, Kind.ENDPOINTS, Kind.BACKENDS)
"""Kinds with a quota. The encryption progress is one small row, which must always fit."""


def weight(key: str, value: bytes | None) -> int:
    """Return the bytes of memory that a row, or its removal, takes while it is held."""
    return ROW_BYTES + len(key) + len(value or b"")


def most_held_bytes(config: Config) -> int:
    """Return the weight of the largest export that is read."""
    return HELD * config.most_bytes


class Quota:
    """Use of one cluster's room."""

    def __init__(self, config: Config) -> None:
        self._most = {name: getattr(config, f"most_{name}") for name in (*COUNTED, "blocks", "bytes")}
        self.used: Counter[str] = Counter()
        """Rows by kind, blocks and bytes."""

    def lack(self, kind: Kind, key: str, row: Candidate) -> str:
        """Return which limit a further row would exceed; empty: none."""
        for name, cost in _costs(kind, key, row):
            if self.used[name] + cost > self._most[name]:
                return f"its cluster exceeds the limit of {self._most[name]:,} {name} (mesh's setting most_{name})"
        return ""

    def add(self, kind: Kind, key: str, row: Candidate, times: int) -> None:
        """Count a row (1), or count it no more (-1)."""
        for name, cost in _costs(kind, key, row):
            self.used[name] += cost * times


def _costs(kind: Kind, key: str, row: Candidate) -> tuple[tuple[str, int], ...]:
    if kind not in COUNTED:
        return ()
    return (kind, 1), ("blocks", len(row.blocks)), ("bytes", len(key) + len(row.value))


@dataclass(slots=True)
class Allowance:
    """Token bucket of one cluster's changes: each costs time, and room in etcd's history."""

    per_second: float
    burst: float
    _debt: float = 0.0
    _then: float = 0.0

    async def spend(self, amount: float) -> float:
        """Wait for as long as so much was too much; return the seconds."""
        now = asyncio.get_running_loop().time()
        self._debt = max(0.0, self._debt - (now - self._then) * self.per_second) + amount
        self._then = now
        if seconds := max(0.0, self._debt - self.burst) / self.per_second:
            await asyncio.sleep(seconds)
        return seconds
