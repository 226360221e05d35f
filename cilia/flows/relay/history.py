"""Queries the flows that the hubble component has stored, and reports periods that are missing."""

from collections.abc import AsyncGenerator, Hashable
from typing import Final

from msgspec.structs import replace

from cilia.contracts.flow_events import Flow, HistoryGap, RecalledFlows, RecallFlows
from cilia.contracts.ids import NodeName
from cilia.flows.relay.agents import Agents
from cilia.flows.relay.gaps import limit_gaps, overlapping
from cilia.runtime.errors import Unavailable

MAX_SHIFT_NS: Final = 1_000_000
"""Maximum difference between a flow's timestamp and its cursor position in the history."""


def flow_key(flow: Flow) -> Hashable:
    """Return a key that all copies of a flow share, whichever replica stored them."""
    ends = flow.source, flow.source_port, flow.destination, flow.destination_port
    return flow.node, flow.time_ns, flow.sequence, flow.protocol, ends, flow.frontend, flow.direction, flow.totals


class HistoryReader:
    """The history's part of one query.

    Attributes:
        since_ns: Start of the history as a Unix time; 0 if no history has responded.
        whole_nodes: Nodes for which the history reaches back to their very first flow.
        gaps: Periods within the query in which the history may lack flows.
        caveats: Failures, in words.
    """

    def __init__(self, agents: Agents) -> None:
        self._agents = agents
        self._knows_gaps = True
        self.since_ns = 0
        self.whole_nodes: set[NodeName] = set()
        self.gaps: tuple[HistoryGap, ...] = ()
        self.caveats: list[str] = []

    async def flows(self, request: RecallFlows) -> AsyncGenerator[Flow, None]:
        """Yield the flows of all pages.

        Raises:
            Unavailable: The history stopped responding after the first page.
        """
        # Replicas may store one flow at different places, and so on both sides of a cursor.
        border: dict[Hashable, int] = {}
        while (page := await self._agents.history(request)) is not None:
            self._record_gaps(page)
            for flow in page.flows:
                if abs(flow.time_ns - request.before) > MAX_SHIFT_NS or flow_key(flow) not in border:
                    yield flow
            if not page.next:
                return
            near = range(page.next - MAX_SHIFT_NS, page.next + MAX_SHIFT_NS + 1)
            border = {key: time_ns for key, time_ns in border.items() if time_ns in near}
            border |= {flow_key(flow): flow.time_ns for flow in page.flows if flow.time_ns in near}
            request = replace(request, before=page.next)
        if request.before:
            raise Unavailable("hubble", "the flow history stopped responding")

    def has_all(self, node: NodeName, since_ns: int, until_ns: int) -> bool:
        """Return True if the history has every flow of a node in a period that was read."""
        reaches_back = 0 < self.since_ns <= since_ns or node in self.whole_nodes
        has_gaps = any(gap.node in ("", node) for gap in overlapping(self.gaps, since_ns, until_ns))
        return self._knows_gaps and reaches_back and not has_gaps

    def _record_gaps(self, page: RecalledFlows) -> None:
        self.since_ns = max(self.since_ns, page.since_ns)
        self.whole_nodes.update(page.whole_nodes)
        if page.gaps is None:
            self._knows_gaps = False
            self.caveats += filter(None, [page.caveat])
        else:
            self.gaps = limit_gaps((*self.gaps, *page.gaps))
