"""Briefly buffers live flows from many nodes, to emit them in time order. No I/O.

Node clocks may be wrong. A flow whose timestamp is more than ``SKEW_NS`` in the future is treated
as current, and a late flow is emitted immediately. Each node's flows always keep their order.
"""

from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

from cilia.contracts.flow_events import Flow

SKEW_NS: Final = 250_000_000
HOLD_NS: Final = 500_000_000
"""Age at which a flow is emitted: the interval between an agent's batches, plus the clock skew."""
STEP_NS: Final = 50_000_000
"""A larger change of the wall clock's offset is treated as a clock step, not as jitter."""
CAPACITY: Final = 8192


class SortBuffer:
    """Buffers flows for sorting. All ``now_ns`` arguments come from a monotonic clock."""

    def __init__(self) -> None:
        self._waiting: list[Flow] = []
        self._times: list[int] = []
        """The corrected time of each waiting flow."""
        self._latest: dict[str, int] = {}
        self._offset_ns = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, node: str, flows: Sequence[Flow], now_ns: int, unix_ns: int) -> None:
        """Add the next flows of a node."""
        if abs(unix_ns - now_ns - self._offset_ns) > STEP_NS:
            self._offset_ns = unix_ns - now_ns
        offset_ns, times = self._offset_ns, self._times
        latest, limit = self._latest.get(node, -offset_ns), now_ns + SKEW_NS
        for flow in flows:
            if (due := flow.time_ns - offset_ns) > latest:
                latest = due if due < limit else max(latest, limit)
            times.append(latest)
        self._waiting += flows
        self._latest[node] = latest

    def take(self, now_ns: int) -> list[Flow]:
        """Remove and return the flows that are due. A full buffer releases at least a quarter."""
        if (times := sorted(self._times)) != self._times:
            order = sorted(range(len(times)), key=self._times.__getitem__)
            self._waiting, self._times = [*map(self._waiting.__getitem__, order)], times
        excess = len(self) - CAPACITY * 3 // 4 if len(self) >= CAPACITY else 0
        count = max(excess, bisect_right(times, now_ns - HOLD_NS))
        taken = self._waiting[:count]
        del self._waiting[:count], self._times[:count]
        if not self._waiting:
            self._latest.clear()
        return taken
