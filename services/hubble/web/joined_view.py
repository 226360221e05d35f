"""Builds the web page's updates, with one row per connection, request or lookup. No I/O.

The filters apply to the whole row, which combines the flows of the client's and the server's node.
"""

import time
from collections import OrderedDict, deque
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from cilia.contracts.flow_events import Flow, FlowKind, FlowVerdict
from cilia.flows.conditions import policies_of
from cilia.flows.selection import Selection
from cilia.flows.traffic import named_pair_of
from services.hubble.web.connections import (
    MAX_CONNECTIONS,
    WAIT_SECONDS,
    Connection,
    Connections,
    Entry,
    RowQueue,
    comes_from_another_node,
    is_attempt,
    merge_reports,
)
from services.hubble.web.exchanges import ErrorRates, Exchange, Exchanges
from services.hubble.web.messages import Row, Update
from services.hubble.web.rows import row_of
from services.hubble.web.selection import FlowSelection
from services.hubble.web.view import MAX_ROWS, View


class JoinedView(View):
    """View of the flows of both ``choice.wanted`` and ``choice.context``.

    Args:
        is_live: More flows will arrive, so a row may wait for the other node.
    """

    def __init__(self, choice: FlowSelection, now: float, *, counts_past: bool, is_live: bool) -> None:
        is_one_sided = choice.is_one_sided or choice.maps_rows
        super().__init__(choice._replace(is_one_sided=is_one_sided), now, counts_past=counts_past)
        self._choice, self._is_live = choice, is_live
        self._shown = Selection(choice.shown or choice.wanted)
        self._wait_seconds = WAIT_SECONDS if is_live and not choice.is_one_sided else 0.0
        self._queue, self._connections = RowQueue(), Connections()
        self._exchanges = Exchanges(self._queue)
        self._rates = ErrorRates(has_totals=not choice.by_result)
        self._ready = OrderedDict[int, Connection | Exchange]()
        self._withdrawn = deque[int](maxlen=MAX_CONNECTIONS)

    @property
    def is_waiting(self) -> bool:
        """Whether rows are held back for a later update."""
        return bool(self._queue)

    def take(self, now: float) -> Update:
        """Return the next update."""
        self._release(self._queue.take(now, self._wait_seconds))
        rows = [*map(_joined_row, self._ready.values())]
        update = replace(super().take(now), rows=rows, withdrawn=tuple(self._withdrawn))
        if update.volumes is not None or not self._is_live:
            update = replace(update, error_rates=self._rates.recent(time.time_ns() if self._is_live else 0))
        self._ready.clear()
        self._withdrawn.clear()
        return update

    def _add_to_table(self, flows: Iterable[Flow]) -> None:
        for flow in flows:
            if flow.is_layer7:
                seen_ns = time.time_ns() if self._is_listening else min(flow.time_ns, time.time_ns())
                exchange = self._exchanges.add(flow, self._connections.find(flow), seen_ns)
                exchange.uncounted_drops += self._counts and flow.kind is FlowKind.DROP
                continue
            self._queue.put(connection := self._connections.add(flow))
            if is_attempt(flow):
                self._exchanges.update_connection(connection)
        self._release(self._queue.take_excess())

    def _add_to_map(self, flows: Sequence[Flow]) -> None:
        if self._choice.maps_rows:
            flows = [flow for flow in flows if not _needs_other_node(flow)]
        super()._add_to_map(self._shown.select([flow for flow in flows if not flow.is_layer7]))

    def _release(self, entries: Iterable[Entry]) -> None:
        for each in entries:
            if isinstance(each, Exchange):
                self._release_exchange(each)
            elif isinstance(each, Connection):
                self._release_connection(each)

    def _release_connection(self, connection: Connection) -> None:
        outcome, counted = merge_reports(connection.flows), connection.counted_drops
        matches = self._matches(outcome, connection.flows)
        if matches and self._choice.maps_rows and is_attempt(outcome):
            self.links.add(outcome, connection.drops - (counted or 0) if connection.drops else int(counted is None))
            connection.counted_drops = connection.drops
        self._set_shown(connection, matches and (self._choice.keeps_connections or not connection.has_requests))

    def _release_exchange(self, exchange: Exchange) -> None:
        outcome, response = exchange.outcome, exchange.response
        matches = self._matches(response if response and self._choice.by_reply else outcome, exchange.reports)
        self._set_shown(exchange, matches)
        sample = (exchange.seen_ns, named_pair_of(outcome), exchange.result) if matches else None
        self._rates.replace(exchange.sample, sample)
        exchange.sample = sample
        if not matches:
            return
        self.links.add(exchange.worst, exchange.uncounted_drops)
        exchange.uncounted_drops = 0
        if response and outcome.verdict is FlowVerdict.FORWARDED:  # the filter may exclude the connection's arrow
            self.links.add(replace(outcome, kind=FlowKind.TRACE, direction=None, http=None, dns=None), 0)

    def _matches(self, outcome: Flow, reports: Sequence[Flow]) -> bool:
        """Return True if a row matches the filters, with the policies of all its reports."""
        policies = tuple(key for each in reports for key in policies_of(each))
        return self._shown.matches(replace(outcome, isolated_by=policies))

    def _set_shown(self, entry: Connection | Exchange, is_shown: bool) -> None:
        self._ready.pop(entry.number, None)
        if is_shown:
            self._ready[entry.number] = entry
        elif entry.is_shown:
            self._withdrawn.append(entry.number)
        entry.is_shown = is_shown
        if len(self._ready) > MAX_ROWS:
            self._ready.popitem(last=False)


def _joined_row(entry: Connection | Exchange) -> Row:
    if isinstance(entry, Exchange):
        return replace(row_of(entry.number, entry.outcome, entry.reports), request=entry.describe())
    row = row_of(entry.number, merge_reports(entry.flows), entry.flows)
    return replace(row, drops=entry.drops, is_partial=entry.is_partial)


def _needs_other_node(flow: Flow) -> bool:
    """Return True if a flow alone may not show both the Service and the outcome."""
    if flow.kind is FlowKind.RECORD:
        return comes_from_another_node(flow) or not (flow.totals and flow.totals.reply_packets)
    return is_attempt(flow)
