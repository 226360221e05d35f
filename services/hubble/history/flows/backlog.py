"""Queues flows until they are written to the flow history on disk. No I/O.

The queue is bounded, and each node gets a fair share of it.
"""

from collections import Counter
from dataclasses import dataclass
from socket import AF_INET, AF_INET6, inet_pton
from typing import Final

import msgspec

from cilia.contracts.flow_events import Flow, FlowBatch, HistoryGap
from cilia.contracts.ids import NodeName
from cilia.flows.relay.history import MAX_SHIFT_NS
from cilia.runtime.diagnostics.metrics import counter
from services.hubble.history.flows.writing import KeyedFlow

BACKLOG_BYTES: Final = 16 << 20
"""Maximum JSON size of all queued flows, which is about 25,000 flows."""
FLOW_BYTES: Final = 32 << 10
AHEAD_NS: Final = 3600 * 10**9
"""Maximum time by which a node's clock may be ahead. Flows from the far future would never
expire.
"""
REPORT_NS: Final = 1_500_000_000
"""Time within which an agent reports that it has skipped flows or refused the stream."""


@dataclass(slots=True)
class FlowCounters:
    """Counters of the flows that the archive has written, lost or removed."""

    written: int = counter("flows written to the flow history")
    missed: int = counter("flows lost, rate-limited or skipped before they reached the flow history")
    refusals: int = counter(
        "times that an agent refused to send flows to the history because it had too many subscribers"
    )
    dropped: int = counter("flows not archived because the disk was too slow or the write failed")
    invalid: int = counter("flows not archived because of an invalid time, address, port or size")
    removed: int = counter("flows removed from the flow history by its age or size limit")


class Backlog:
    """The queued flows with their sort keys, in order of arrival."""

    def __init__(self, age_ns: int, counters: FlowCounters, limit_bytes: int = BACKLOG_BYTES) -> None:
        self._age_ns, self._counters, self._limit_bytes = age_ns, counters, limit_bytes
        self._flows: list[KeyedFlow] = []
        self._free_bytes = limit_bytes
        self._held = Counter[str]()
        self._latest: dict[str, tuple[int, int]] = {}  # node -> time and place of its last flow
        self._last_flow_ns: dict[NodeName, int] = {}
        self.since_ns = 0
        """Unix time from which flows are expected."""
        self.gaps: dict[NodeName, HistoryGap] = {}
        """For each node, the period of its losses that are not recorded yet."""
        self.first_flows: dict[NodeName, int] = {}
        """For each node, the sort key of its very first flow, until that key is stored."""

    @property
    def is_nearly_full(self) -> bool:
        """Whether a few more batches could exceed a node's quota."""
        return self._free_bytes < self._limit_bytes * 3 // 4

    def offer(self, batch: FlowBatch, now_ns: int) -> None:
        """Queue the flows that fit. A node may not use more space than remains free for the
        others.
        """
        self._counters.missed += max(batch.lost + batch.limited + batch.skipped, 0)
        self._counters.refusals += batch.is_refused
        times = range(max(now_ns - self._age_ns, 1), now_ns + AHEAD_NS)
        self._record_losses(batch, times, now_ns)
        for flow in batch.flows:
            size = len(msgspec.json.encode(flow))
            has_ends = _is_end(flow.source, flow.source_port) and _is_end(flow.destination, flow.destination_port)
            if not (has_ends and flow.time_ns in times and size <= FLOW_BYTES):
                self._counters.invalid += 1
            elif self._held[flow.node] + size > self._free_bytes:
                self.drop(flow)
            else:
                self._held[flow.node] += size
                self._free_bytes -= size
                self._flows.append((self._sort_key(flow), flow))
                if flow.sequence == 1 and batch.position and batch.position.run.is_first:
                    self.first_flows[flow.node] = self._flows[-1][0]

    def drop(self, flow: Flow) -> None:
        """Count a flow that cannot be stored, and note the gap."""
        self._counters.dropped += 1
        self.add_gap(HistoryGap(flow.time_ns - 1, flow.time_ns + 1, flow.node))

    def add_gap(self, gap: HistoryGap) -> None:
        """Extend a node's unrecorded gap."""
        known = self.gaps.get(gap.node, gap)
        self.gaps[gap.node] = HistoryGap(min(known.since_ns, gap.since_ns), max(known.until_ns, gap.until_ns), gap.node)

    def _record_losses(self, batch: FlowBatch, times: range, now_ns: int) -> None:
        """Record a gap if a batch reports losses. Events above a pod's rate limit are not
        losses.
        """
        until_ns = batch.position.now_ns if batch.position else now_ns
        first_ns, last_ns = (batch.flows[0].time_ns, batch.flows[-1].time_ns) if batch.flows else (until_ns, until_ns)
        since_ns = self._last_flow_ns.get(batch.node, self.since_ns)
        if not batch.lost:
            since_ns = max(since_ns, first_ns - REPORT_NS)
        if (batch.lost or batch.skipped or batch.is_refused) and until_ns in times:
            self.add_gap(HistoryGap(max(min(since_ns, first_ns, until_ns - 1), times.start), until_ns, batch.node))
        if batch.flows:
            self._last_flow_ns[batch.node] = last_ns

    def take(self) -> list[KeyedFlow]:
        """Remove and return all queued flows."""
        flows, self._flows, self._free_bytes = self._flows, [], self._limit_bytes
        if flows:
            self._latest = {node: self._latest[node] for node in self._held}
        self._held.clear()
        return flows

    def _sort_key(self, flow: Flow) -> int:
        """Return a flow's sort key, which differs even for flows of a node that have the same time.

        Connection records often have the same time, and a page can end only between two keys.
        """
        time_ns, place = self._latest.get(flow.node, (0, 0))
        place = place + 1 if time_ns <= flow.time_ns <= place < flow.time_ns + MAX_SHIFT_NS else flow.time_ns
        self._latest[flow.node] = flow.time_ns, place
        return place


def _is_end(address: str, port: int) -> bool:
    """Return True if an address and port are valid.

    A forged value would make queries fail until its flow expires.
    """
    try:
        inet_pton(AF_INET6 if ":" in address else AF_INET, address or "0.0.0.0")
    except (OSError, ValueError):
        return False
    return 0 <= port < 1 << 16
