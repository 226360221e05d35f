"""Caches the status summaries in agents' heartbeats, so that clients need not query every node.

The summaries are kept only in the leader's memory, and are dropped when the leader changes. No I/O.
"""

from collections.abc import Container, Iterable, Mapping
from typing import Final

from msgspec import Raw

from cilia.contracts.ids import NodeName
from cilia.contracts.summaries import MAX_SUMMARY_BYTES, ListSummaries, SummarizedCall, SummaryPage

OVERDUE_FRACTION: Final = 0.4
"""Share of ``stale_seconds`` after which a heartbeat is overdue. Agents send one every third."""
PAGE_BYTES: Final = 512 << 10
"""Half of the default ``max_payload`` of NATS."""


class Summaries:
    """The latest summaries of each node. Times are seconds of a monotonic clock."""

    def __init__(self, stale_seconds: float, now: float) -> None:
        self._overdue_seconds = stale_seconds * OVERDUE_FRACTION
        self._started = now
        self._received: dict[NodeName, float] = {}
        self._by_call = {call: dict[NodeName, Raw]() for call in SummarizedCall}

    def store(self, node: NodeName, summaries: Mapping[str, Raw], now: float) -> None:
        """Replace a node's summaries with those of a heartbeat."""
        self._received[node] = now
        for call, kept in self._by_call.items():
            if call in summaries and len(summaries[call]) <= MAX_SUMMARY_BYTES:
                kept[node] = summaries[call].copy()  # the original keeps the whole message alive
            else:
                kept.pop(node, None)

    def forget(self, node: NodeName) -> None:
        """Drop the state of a removed node."""
        self._received.pop(node, None)
        for kept in self._by_call.values():
            kept.pop(node, None)

    def page(
        self, request: ListSummaries, *, nodes: Iterable[NodeName], stale: Container[NodeName], now: float
    ) -> SummaryPage:
        """Return one page. A stale node is overdue until this leader gets a heartbeat from it."""
        kept, size = self._by_call[request.call], 0
        found, overdue = dict[NodeName, Raw](), list[NodeName]()
        for node in sorted(node for node in nodes if node > request.after):
            is_late = now - self._received.get(node, self._started) > self._overdue_seconds
            if is_late or (node in stale and node not in self._received):
                overdue.append(node)
            elif node in kept:
                found[node] = kept[node]
                size += len(kept[node])
            size += len(node)
            if size >= PAGE_BYTES:
                return SummaryPage(found, tuple(overdue), node)
        return SummaryPage(found, tuple(overdue))
