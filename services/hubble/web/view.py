"""Accumulates the changes to one browser's flow table and map since its last update. No I/O.

A slow browser gets fewer updates, so no backlog builds up.
"""

import itertools
from collections import Counter, deque
from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import json

from cilia.contracts.flow_events import Flow, FlowKind
from cilia.contracts.ids import NodeName
from cilia.flows.relay.notifications import (
    Caveat,
    HistoryLimit,
    Item,
    LiveStart,
    Loss,
    LossCause,
    NodeChange,
    NodeState,
)
from cilia.flows.traffic import Pair, TrafficCounter
from cilia.runtime.text.lists import join_few
from services.hubble.web.links import MAX_LINKS, ServiceMapLinks
from services.hubble.web.messages import Update, Volume
from services.hubble.web.rows import row_of
from services.hubble.web.selection import FlowSelection

MAX_ROWS: Final = 100
MAX_FLOW_BYTES: Final = 32 << 10
"""Maximum size of a shown flow. A node could send megabytes, and browsers keep thousands of
rows.
"""
RECORDS_SECONDS: Final = 2.0
PERIODS: Final = 5
"""Number of record intervals over which traffic volumes are averaged."""
_PROBLEMS: Final = {
    NodeState.UNAVAILABLE: "the agent does not respond",
    NodeState.BUSY: "the agent already streams flows to too many clients",
}


class View:
    """One viewer's state, starting at the monotonic time ``now``. Every update has ``remarks``.

    Args:
        counts_past: Count past flows too, because they are not loaded from the recorder.
    """

    def __init__(self, choice: FlowSelection, now: float, *, counts_past: bool) -> None:
        self.links = ServiceMapLinks(is_one_sided=choice.is_one_sided)
        self.remarks: list[str] = []
        self._counts = counts_past
        self._is_listening = False
        self._rows = deque[Flow](maxlen=MAX_ROWS)
        self._lists_records = bool(choice.wanted.records_seconds)
        self._numbers = itertools.count()
        self._tally = TrafficCounter(MAX_LINKS, is_one_sided=choice.is_one_sided, by_name=True)
        self._periods = deque[tuple[float, dict[Pair, int]]](maxlen=PERIODS)
        self._period_began = now
        self._losses = Counter[LossCause]()
        self._failing: dict[NodeName, NodeState] = {}

    @property
    def is_waiting(self) -> bool:
        """Whether rows are held back for a later update."""
        return False

    def receive(self, item: Item) -> None:
        """Process a batch of flows or a notice from the relay."""
        match item:
            case list():
                flows = [flow for flow in item if len(json.encode(flow)) <= MAX_FLOW_BYTES]
                self._losses += Counter({LossCause.SKIPPED: len(item) - len(flows)})
                self._add_to_map(flows)
                self._add_to_table(flow for flow in flows if self._lists_records or flow.kind is not FlowKind.RECORD)
            case LiveStart():
                self._counts = self._is_listening = True
            case Loss(_, cause, count):
                self._losses[cause] += count
            case NodeChange(state, nodes):
                states = self._failing | dict.fromkeys(nodes, state)
                self._failing = {node: each for node, each in states.items() if each in _PROBLEMS}
            case Caveat(text):
                self.remarks.append(f"{text[:1].upper()}{text[1:]}.")
            case HistoryLimit(_, nodes):
                self.remarks.append(f"Earlier flows from {join_few(nodes)} are not available.")

    def take(self, now: float) -> Update:
        """Return the next update."""
        rows = [row_of(next(self._numbers), flow) for flow in self._rows]
        self._rows.clear()
        return Update(self.links.take(), rows, self._traffic_volumes(now), self._notifications())

    def _add_to_table(self, flows: Iterable[Flow]) -> None:
        self._rows.extend(flows)

    def _add_to_map(self, flows: Sequence[Flow]) -> None:
        self._tally.add(flow for flow in flows if flow.kind is FlowKind.RECORD)
        for flow in flows:
            self.links.add(flow, int(self._counts), is_live=self._is_listening)

    def _traffic_volumes(self, now: float) -> list[Volume] | None:
        if now - self._period_began < RECORDS_SECONDS:
            return None
        self._periods.append((self._period_began, {pair: each.bytes for pair, each in self._tally.take().items()}))
        self._period_began, total = now, Counter[Pair]()
        for _, sizes in self._periods:
            total.update(sizes)
        return [Volume(*pair, round(size / (now - self._periods[0][0]))) for pair, size in total.items()]

    def _notifications(self) -> list[str]:
        notices = [*self.remarks]
        for state, problem in _PROBLEMS.items():
            if nodes := [node for node, each in self._failing.items() if each is state]:
                notices.append(f"No flows are shown from {join_few(nodes)}: {problem}.")
        if self._losses:
            notices.append(f"Not shown: {', '.join(f'{count:,} {cause}' for cause, count in self._losses.items())}.")
        if self.links.refused:
            notices.append(f"The map is limited to {MAX_LINKS:,} links; use a filter to see the others.")
        return notices
