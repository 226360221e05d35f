"""Builds the web page's updates when its table has one row per connection. No I/O.

The filters apply to the combined verdict of the client's node and the server's node.
"""

from collections import OrderedDict, deque
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from cilia.contracts.flow_events import Flow, FlowKind
from cilia.flows.selection import Selection
from services.hubble.web.connections import (
    MAX_CONNECTIONS,
    WAIT_SECONDS,
    Connection,
    Connections,
    comes_from_another_node,
    is_attempt,
)
from services.hubble.web.messages import Update
from services.hubble.web.rows import row_of
from services.hubble.web.selection import FlowSelection
from services.hubble.web.view import MAX_ROWS, View


class JoinedView(View):
    """View of the flows of both ``choice.wanted`` and ``choice.context``.

    Args:
        is_live: More flows will arrive, so a row may wait for the other node.
    """

    def __init__(self, choice: FlowSelection, now: float, *, counts_past: bool, is_live: bool) -> None:
        # With a filter by Service, the map gets each connection once, after it is joined.
        is_one_sided = choice.is_one_sided or choice.by_service
        super().__init__(choice._replace(is_one_sided=is_one_sided), now, counts_past=counts_past)
        self._by_service = choice.by_service
        self._shown = Selection(choice.shown) if choice.shown else None
        self._wait_seconds = WAIT_SECONDS if is_live and not choice.is_one_sided else 0.0
        self._connections = Connections()
        self._ready = OrderedDict[int, Connection]()
        self._withdrawn = deque[int](maxlen=MAX_CONNECTIONS)

    @property
    def is_waiting(self) -> bool:
        """Whether rows are held back for a later update."""
        return self._connections.is_waiting

    def take(self, now: float) -> Update:
        """Return the next update."""
        self._release(self._connections.take(now, self._wait_seconds))
        rows = [
            replace(row_of(each.number, each.outcome, each.flows), drops=each.drops, is_partial=each.is_partial)
            for each in self._ready.values()
        ]
        update = replace(super().take(now), rows=rows, withdrawn=tuple(self._withdrawn))
        self._ready.clear()
        self._withdrawn.clear()
        return update

    def _add_to_table(self, flows: Iterable[Flow]) -> None:
        for flow in flows:
            self._connections.add(flow)
        self._release(self._connections.take_excess())

    def _add_to_map(self, flows: Sequence[Flow]) -> None:
        if self._by_service:
            flows = [flow for flow in flows if not _needs_other_node(flow)]
        super()._add_to_map(self._shown.select(flows) if self._shown else flows)

    def _release(self, connections: Iterable[Connection]) -> None:
        for each in connections:
            self._ready.pop(each.number, None)
            outcome, was_shown = each.outcome, each.is_shown
            each.is_shown = self._shown is None or self._shown.matches(outcome)
            if each.is_shown:
                self._ready[each.number] = each
                if self._by_service and is_attempt(outcome):
                    self.links.add(outcome, each.drops - each.counted_drops if each.drops else int(not was_shown))
                    each.counted_drops = each.drops
            elif was_shown:
                self._withdrawn.append(each.number)
            if len(self._ready) > MAX_ROWS:
                self._ready.popitem(last=False)


def _needs_other_node(flow: Flow) -> bool:
    """Return True if a flow alone may not show both the Service and the outcome."""
    if flow.kind is FlowKind.RECORD:
        return comes_from_another_node(flow) or not (flow.totals and flow.totals.reply_packets)
    return is_attempt(flow)
