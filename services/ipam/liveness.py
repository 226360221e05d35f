"""Decides from missed heartbeats when a node is stale or dead. No I/O.

A silent node is first reported as *stale*, which is only informational. Much later, it is declared
*dead* and removed, if it is also unreachable. A control-plane fault must not cause that removal, so
the timer that measures a node's silence:

- restarts after a leader change, a stall of this process, or a NATS outage;
- pauses while heartbeats arrive from fewer than half of the nodes.
"""

from collections.abc import Collection, Set
from dataclasses import dataclass, field
from typing import Final

from cilia.contracts.ids import NodeName

SWEEPS_PER_TIMEOUT: Final = 10
"""Number of sweeps per ``stale_seconds``."""
STALL_FRACTION: Final = 1 / 3
"""Fraction of ``stale_seconds`` by which a sweep may be late before it counts as a process
stall.
"""


@dataclass(frozen=True, slots=True)
class MarkStale:
    """Instruction to mark a node as stale."""

    node: NodeName
    silent_seconds: float


@dataclass(frozen=True, slots=True)
class ClearStale:
    """Instruction to clear a node's stale mark, because its heartbeats have resumed."""

    node: NodeName


@dataclass(frozen=True, slots=True)
class RemoveDead:
    """Instruction to remove a node, unless other nodes still reach it."""

    node: NodeName
    silent_seconds: float


Step = MarkStale | ClearStale | RemoveDead


@dataclass(slots=True)
class HeartbeatAge:
    """The time since a node's last heartbeat."""

    seconds: float = 0.0
    counted_seconds: float = 0.0
    """The part of ``seconds`` during which at least half of the nodes were sending heartbeats."""
    was_heard: bool = False
    """Whether this leader has received a heartbeat from the node."""


@dataclass(slots=True)
class Liveness:
    """Tracks each node's time without a heartbeat, for one term of a leader.

    Attributes:
        stale_seconds: Time without a heartbeat after which a node is stale.
        dead_seconds: Value of ``HeartbeatAge.counted_seconds`` at which a node is dead; 0 means
            never.
    """

    stale_seconds: float
    dead_seconds: float
    _silences: dict[NodeName, HeartbeatAge] = field(default_factory=dict)

    @property
    def sweep_seconds(self) -> float:
        """Time between two sweeps."""
        return self.stale_seconds / SWEEPS_PER_TIMEOUT

    def record_heartbeat(self, node: NodeName) -> None:
        """Record a heartbeat."""
        self._silences[node] = HeartbeatAge(was_heard=True)

    def sweep(
        self, nodes: Collection[NodeName], stale: Set[NodeName], seconds: float, *, bus_answers: bool
    ) -> list[Step]:
        """Advance the timers, and return the instructions that are due.

        Args:
            nodes: All registered nodes.
            stale: The nodes that are already marked as stale.
            seconds: Time since the last sweep.
            bus_answers: Whether the bus was working during that time.
        """
        if not bus_answers or seconds > self.sweep_seconds + self.stale_seconds * STALL_FRACTION:
            self._silences = {name: HeartbeatAge(was_heard=each.was_heard) for name, each in self._silences.items()}
            seconds = 0.0
        self._silences = {name: self._silences.get(name) or HeartbeatAge() for name in nodes}
        received = sum(each.seconds < self.stale_seconds for each in self._silences.values())
        for each in self._silences.values():
            each.seconds += seconds
            each.counted_seconds += seconds if 2 * received >= len(nodes) else 0.0
        return [step for name, each in self._silences.items() if (step := self._step(name, each, stale)) is not None]

    def _step(self, name: NodeName, silence: HeartbeatAge, stale: Set[NodeName]) -> Step | None:
        if silence.seconds < self.stale_seconds:
            return ClearStale(name) if name in stale and silence.was_heard else None
        if name not in stale:
            return MarkStale(name, silence.seconds)
        if self.dead_seconds and silence.counted_seconds >= self.dead_seconds:
            return RemoveDead(name, silence.seconds)
        return None
