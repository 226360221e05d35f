"""Tracks which flows of an agent's ring buffer a query has already returned. No I/O.

The stored history may contain the same flows, so duplicates must be removed.
"""

from typing import Final

from cilia.contracts.flow_events import Flow, RecalledFlows, RecallFlows, RingState

MAX_REORDER_NS: Final = 50_000_000
"""Time by which a flow may be older than the flow before it, because CPUs report in parallel."""
BLOCK_BITS: Final = 1024


class RingProgress:
    """One ring, in the state in which the query first saw it.

    Attributes:
        overwritten: Ranges of sequence numbers that were overwritten before they were read.
    """

    def __init__(self, state: RingState) -> None:
        self.state = state
        self.overwritten: list[range] = []
        self._read: dict[int, int] = {}
        """Bitmap of sequence numbers in blocks, so that 5,000 full rings take about 5 MB."""

    @property
    def since_ns(self) -> int:
        """Unix time from which the ring has all flows of its node; 0 if it has never lost any."""
        state = self.state
        if state.overwritten or not state.capacity or state.run is None:
            return state.oldest_ns
        return 0 if state.run.is_first else min(state.run.started_ns, state.oldest_ns)

    def follows(self, flow: Flow) -> bool:
        """Return True if a flow is older than the ring, or a connection record."""
        state = self.state
        return flow.sequence <= state.overwritten or flow.time_ns < state.oldest_ns - MAX_REORDER_NS

    def claim(self, flow: Flow) -> bool:
        """Mark a flow as read. Return False if it was read before, or is newer than the query."""
        block, bit = divmod(flow.sequence, BLOCK_BITS)
        bits = self._read.get(block, 0)
        if flow.sequence > self.state.seen or bits >> bit & 1:
            return False
        self._read[block] = bits | 1 << bit
        return True

    def record_page(self, request: RecallFlows, page: RecalledFlows) -> bool:
        """Note the flows overwritten before a later page. Return True if there are any."""
        if request.oldest_first:
            gone = range(request.before, min(page.ring.overwritten, self.state.seen) + 1)
        else:
            gone = range(self.state.overwritten + 1, 0 if page.next else min(page.ring.overwritten, request.before) + 1)
        self.overwritten += [gone] if gone else []
        return bool(gone)

    def count_missing(self) -> int:
        """Count the overwritten flows that the history did not supply, regardless of filters."""
        missing = sum(gone.stop - gone.start for gone in self.overwritten)
        for gone in self.overwritten:
            for block, bits in self._read.items():
                low, high = (min(max(each - block * BLOCK_BITS, 0), BLOCK_BITS) for each in (gone.start, gone.stop))
                missing -= (bits & (1 << high) - (1 << low)).bit_count()
        return missing
