"""One flow subscription: filters and rate-limits flows, and counts those that it leaves out."""

from collections.abc import Sequence
from math import inf
from typing import Final

from msgspec.structs import replace

from cilia.contracts.flow_events import AgentRun, Flow, FlowBatch, ObserveFlows, StreamPosition
from cilia.contracts.ids import NodeName
from cilia.flows.selection import Selection
from cilia.runtime.concurrency.time_slice import Steps

FLOWS_PER_STEP: Final = 32
BATCH_FLOWS: Final = 512
PLAIN_BATCH_FLOWS: Final = 64
"""Size of the batches of a named stream, which must fit into a message without compression."""
RATE_SECONDS: Final = 2.5
"""Time for which a requested rate overrides lower rates, because observers share streams."""
MAX_SECONDS: Final = 30.0
"""Maximum lifetime of a subscription that is not renewed."""
FILL_SECONDS: Final = 0.05
"""Time for which a batch may wait to fill up, while the agent has more events in its queue."""
COUNTS_SECONDS: Final = 1.0
"""Minimum interval between batches that contain only loss counts."""


class Stream:
    """A filtered stream of flows for one or more observers, which expires at ``ends``.

    Args:
        unshown: The current totals of lost events and of rate-limited events.
        since_ns: Unix time from which the stream has flows.
    """

    def __init__(
        self, wanted: ObserveFlows, now: float, unshown: tuple[int, int], *, run: AgentRun, since_ns: int
    ) -> None:
        self.wanted = wanted
        self._selection = Selection(wanted)
        self._reported = unshown
        self._reported_at = now
        self._flows: list[Flow] = []
        self._owed: list[Flow] = []
        self._skipped = self._sent = self._latest = 0
        self._tokens = float(wanted.rate)
        self._refilled = self._rated = now
        self.rate = wanted.rate
        self.began = self.ends = now
        self.json_until = -inf
        """Expiry of the last request from an observer that cannot read columns."""
        self._batch_size = PLAIN_BATCH_FLOWS if wanted.name else BATCH_FLOWS
        self._position = StreamPosition(run, since_ns, 0, 0, 0, 0, (0, 0, 0))
        self._offered = self._sent_ns = 0
        self.owes_position = False
        """Send a batch even if it is empty, so that observers notice the batches they missed."""

    def renew(self, wanted: ObserveFlows, now: float) -> None:
        """Extend the stream's lifetime and update its rate from a subscription request."""
        ends = now + min(wanted.seconds, MAX_SECONDS)
        self.ends = max(self.ends, ends)
        if not wanted.accepts_columns:
            self.json_until = max(self.json_until, ends)
        self.owes_position |= wanted.wants_position
        if wanted.rate >= self.rate or now - self._rated > RATE_SECONDS:
            self.rate, self._rated = wanted.rate, now

    def resume(self, recent: Sequence[Flow], since_ns: int, *, is_exact: bool) -> None:
        """Queue the missed flows since a Unix time for replay, and count overwritten flows as lost.

        Args:
            is_exact: All missed flows are newer than ``since_ns``. Otherwise the number of lost
                flows is unknown, and is reported as 1.
        """
        self._owed += (flow for flow in recent if flow.sequence > self._latest and flow.time_ns >= since_ns)
        if self._owed and self._owed[0] is recent[0]:
            gone = recent[0].sequence - self._latest - 1
            self._reported = (self._reported[0] - (gone if is_exact else min(gone, 1)), self._reported[1])
        self._tokens = float(self.rate)
        self._latest = recent[-1].sequence if recent else 0
        if not self._offered:
            self._offered = self._owed[0].sequence - 1 if self._owed else self._latest
            self._position = replace(self._position, through=self._offered)

    def offer_in_steps(self, flows: Sequence[Flow]) -> Steps[None]:
        """Offer the flows to replay and then the new flows, in steps because filters may be
        slow.
        """
        self._tokens += len(self._owed)
        due, self._owed = [*self._owed, *flows], []
        self._latest = flows[-1].sequence if flows else self._latest
        for at in range(0, len(due), FLOWS_PER_STEP):
            self.offer(step := due[at : at + FLOWS_PER_STEP])
            self._offered = step[-1].sequence
            yield

    def offer(self, flows: Sequence[Flow]) -> None:
        """Queue the flows that match the filters, up to the rate limit."""
        wanted = self._selection.select(flows)
        taken = wanted[: max(0, int(self._tokens))]
        self._flows += taken
        self._tokens -= len(taken)
        self._skipped += len(wanted) - len(taken)

    def count_skipped(self, count: int) -> None:
        """Count flows that could not be produced because of a capacity limit."""
        self._skipped += count

    def is_filling(self, now: float) -> bool:
        """Return True if the next batch has room, and the previous batch is recent."""
        return len(self._flows) < self._batch_size and now - self._reported_at < FILL_SECONDS

    def take(self, node: NodeName, now: float, unshown: tuple[int, int], unix_ns: int) -> FlowBatch | None:
        """Remove and return the next batch, or None if there is nothing to send."""
        self._tokens = min(self.rate, self._tokens + self.rate * (now - self._refilled))
        self._refilled = now
        lost, limited = unshown[0] - self._reported[0], unshown[1] - self._reported[1]
        has_counts = (lost or limited or self._skipped) and now - self._reported_at >= COUNTS_SECONDS
        if not (self._flows or has_counts or self.owes_position):
            return None
        size = self._batch_size
        batch = FlowBatch(node, tuple(self._flows[:size]), lost, limited, self._skipped, self._sent)
        self._sent += len(batch.flows)
        self._flows, self._skipped, self._reported, self._reported_at = self._flows[size:], 0, unshown, now
        self.owes_position = False
        return replace(batch, position=self._advance_position(batch, unix_ns))

    def _advance_position(self, batch: FlowBatch, unix_ns: int) -> StreamPosition:
        """Return the position of the batch that was just taken."""
        after, (lost, limited, skipped) = self._position.through, self._position.totals
        through = max(flow.sequence for flow in batch.flows) if self._flows else self._offered
        self._position = replace(
            self._position,
            after=after,
            through=max(after, through),
            sent_ns=self._sent_ns,
            now_ns=unix_ns,
            totals=(lost + max(batch.lost, 0), limited + max(batch.limited, 0), skipped + batch.skipped),
        )
        self._sent_ns = batch.flows[-1].time_ns if batch.flows else self._sent_ns
        return self._position
