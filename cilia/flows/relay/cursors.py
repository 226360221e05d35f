"""Tracks which flows a client has received from each node, to find gaps and duplicates. No I/O."""

from typing import Final, NamedTuple

from msgspec.structs import replace

from cilia.contracts.flow_events import AgentRun, FlowBatch, StreamPosition

LATENCY_NS: Final = 1_000_000_000
"""Time within which an agent starts a stream after an observer's first announcement."""


class Missed(NamedTuple):
    """A range of sequence numbers in which an observer has missed flows of one node."""

    run: AgentRun
    after: int
    through: int
    reported: int = 0
    """Missed flows that the batch counts in ``lost``."""
    is_exact: bool = False
    """No other flows than the reported ones were missed."""
    first: FlowBatch | None = None
    """The first batch that the observer received from the node, if the range precedes that batch.
    The range then also has flows from before the observer's start, which are not wanted.
    """

    def extend(self, later: "Missed | None") -> "Missed":
        """Join this range with a later range. If the agent restarted, return only the later
        range.
        """
        if later is None or later.run != self.run:
            return later or self
        reported, is_exact = self.reported + later.reported, self.is_exact and later.is_exact
        return self._replace(through=later.through, reported=reported, is_exact=is_exact)


class _Cursor(NamedTuple):
    offset: int
    position: StreamPosition | None
    outages: int


class Cursors:
    """Tracks the stream position after the last batch of each node."""

    def __init__(self) -> None:
        self._cursors: dict[str, _Cursor] = {}

    def advance(self, batch: FlowBatch, age_ns: int, outages: int) -> tuple[FlowBatch, Missed | None]:
        """Return a batch with the counts of missed batches added, and the range that they covered.

        Args:
            age_ns: Time from the observer's start to the arrival of the batch.
            outages: Number of times that the observer had reconnected when the batch arrived.
        """
        if batch.is_refused:
            return batch, None
        cursor, position = self._cursors.get(batch.node), batch.position
        self._cursors[batch.node] = _Cursor(batch.offset + len(batch.flows), position, outages)
        if cursor is None:
            return batch, _gap_before_first(batch, age_ns)
        count, previous = batch.offset - cursor.offset, cursor.position
        if position is None:
            return replace(batch, lost=batch.lost + max(count, 0)), None
        if previous is None or previous.run != position.run:
            # If the agent restarted during an outage, 1 stands for the flows that it did not send.
            batch = replace(batch, lost=batch.lost + (outages > cursor.outages))
            return _start_new_stream(batch, position, 0)
        if previous.since_ns != position.since_ns or count < 0:
            return self._without_repeats(*_start_new_stream(batch, position, previous.through), previous.through)
        if not count and position.totals == previous.totals:
            return self._without_repeats(batch, None, previous.through)
        lost, limited, skipped = (max(new - old, 0) for new, old in zip(position.totals, previous.totals, strict=True))
        batch = replace(batch, lost=lost + count, limited=limited, skipped=skipped)
        missed = Missed(position.run, previous.through, position.after, count, is_exact=True) if count else None
        return self._without_repeats(batch, missed, previous.through)

    def _without_repeats(self, batch: FlowBatch, missed: Missed | None, seen: int) -> tuple[FlowBatch, Missed | None]:
        """Remove the flows up to sequence number ``seen``, which a new stream may send again."""
        if batch.position is None or batch.position.after >= seen:
            return batch, missed
        position = replace(batch.position, after=seen, through=max(batch.position.through, seen))
        self._cursors[batch.node] = self._cursors[batch.node]._replace(position=position)
        flows = tuple(flow for flow in batch.flows if not 0 < flow.sequence <= seen)
        return replace(batch, flows=flows, position=position), None


def _gap_before_first(batch: FlowBatch, age_ns: int) -> Missed | None:
    """Return the range before a first batch, unless nothing was sent since the observer's start."""
    position = batch.position
    if position and position.after and max(position.sent_ns, position.since_ns - LATENCY_NS) > position.now_ns - age_ns:
        return Missed(position.run, 0, position.after, first=replace(batch, flows=()))
    return None


def _start_new_stream(batch: FlowBatch, position: StreamPosition, seen: int) -> tuple[FlowBatch, Missed | None]:
    if position.after <= seen:
        return batch, None
    count = min(batch.offset, position.after - seen)
    return replace(batch, lost=batch.lost + count), Missed(position.run, seen, position.after, count)
