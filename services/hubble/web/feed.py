"""Streams updates to a browser: first the recorded flows, then live flows and traffic volumes."""

import asyncio
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from cilia.client.flows.recorded import as_event
from cilia.client.session import Session
from cilia.contracts.flow_events import Flow, FlowFilter, ObserveFlows, PeerFilter
from cilia.contracts.flows import RECORDER_FLOWS, ListFlows
from cilia.contracts.names import is_label
from cilia.flows.relay.node_statuses import read_namespaces
from cilia.flows.relay.notifications import Item, LiveStart
from cilia.flows.relay.query import FlowQuery
from cilia.flows.relay.relay import Relay
from cilia.flows.selection import Selection
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.errors import Refused, Unavailable
from services.hubble.web.connections import RETRY_NS, WAIT_SECONDS, ends_key, is_attempt, may_be_from_envoy
from services.hubble.web.joined_view import JoinedView
from services.hubble.web.messages import Row, Update
from services.hubble.web.selection import FlowSelection
from services.hubble.web.view import MAX_ROWS, RECORDS_SECONDS, View

FLOWS_PER_SECOND: Final = 3000
"""Maximum flow rate for one viewer, from all nodes together."""
UPDATE_SECONDS: Final = 0.01
"""Minimum interval between two updates."""
WINDOW_NS: Final = 300 * 10**9
"""The map for a past time shows the flows of this period before that time."""
MAX_PAST: Final = 10_000
MAX_PORTS: Final = 256
"""Source ports in one query for the other node's flows. With more, it is limited only by time."""
LATEST_FLOWS: Final = 10
"""Number of recent flows to search for the latest connection."""


@dataclass(frozen=True, slots=True)
class UpdateFeed:
    """Produces the updates for all viewers."""

    session: Session
    relay: Relay

    async def stream_updates(self, choice: FlowSelection, send: Callable[[Update], Awaitable[None]]) -> None:
        """Send updates until cancelled. Empty updates are sent too, to detect a dead connection.

        Raises:
            ExceptionGroup: It contains the error of ``send``, or ``Unavailable`` if NATS is down.
        """
        clock, news = asyncio.get_running_loop().time, Wakeup()
        view = _open_view(choice, clock(), is_live=True)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._read_relay(choice, view, news))
            if choice.context:
                group.create_task(self._read_context(choice, choice.context, view, news))
            if choice.is_recorded:
                group.create_task(self._read_recorded_flows(choice, view, news))
            while True:
                await news.wait(WAIT_SECONDS if view.is_waiting else RECORDS_SECONDS)
                await send(replace(view.take(clock()), now_ms=time.time_ns() // 10**6))
                await asyncio.sleep(UPDATE_SECONDS)

    async def query_past(self, choice: FlowSelection, time_ns: int) -> Update:
        """Return the map and the table for the five minutes before a time.

        Raises:
            Unavailable: The history stopped responding.
        """
        selection = Selection(choice.wanted)
        view, found, time_slice = _open_view(choice, 0.0, is_live=False), 0, TimeSlice()
        wanted = replace(choice.wanted, records_seconds=RECORDS_SECONDS)  # for connections that began earlier
        query = FlowQuery(wanted, MAX_PAST, since_ns=max(1, time_ns - WINDOW_NS), until_ns=time_ns)
        async with aclosing(self._flows(choice, query)) as items:
            async for item in items:
                view.receive(item)
                found += len(selection.select(item)) if isinstance(item, list) else 0
                await time_slice.maybe_yield()
        if found >= MAX_PAST:
            view.remarks.append(f"The map shows only the last {MAX_PAST:,} flows before that time.")
        return replace(view.take(0.0), now_ms=time_ns // 10**6)

    async def latest(self, choice: FlowSelection, time_ns: int) -> Row | None:
        """Return the latest row up to a time (0: now), or None if its flows are no longer kept."""
        view = _open_view(choice._replace(keeps_connections=True), 0.0, is_live=False)
        since_ns = max(1, time_ns - WINDOW_NS) if time_ns else 0
        number = 10 * MAX_ROWS if choice.maps_rows else LATEST_FLOWS  # agents cannot apply all filters
        query = FlowQuery(choice.wanted, number, since_ns=since_ns, until_ns=time_ns)
        async with aclosing(self._flows(choice, query)) as items:
            async for item in items:
                view.receive(item)
        return max(view.take(0.0).rows, key=lambda row: (not row.is_partial, row.time_ms), default=None)

    async def namespaces(self) -> list[str]:
        """Return the namespaces that the agents have seen in flows during the last hour."""
        return [*filter(is_label, await read_namespaces(self.relay.agents))]

    def _with_rate(self, wanted: ObserveFlows) -> ObserveFlows:
        nodes = len(wanted.nodes or self.relay.agents.nodes()) or 1
        return replace(wanted, rate=max(1, FLOWS_PER_SECOND // nodes))

    async def _read_relay(self, choice: FlowSelection, view: View, news: Wakeup) -> None:
        wanted = replace(self._with_rate(choice.wanted), records_seconds=RECORDS_SECONDS)
        query = FlowQuery(wanted, 4 * MAX_ROWS if choice.is_recorded else 10 * MAX_ROWS, follow=True)
        async with aclosing(self._flows(choice, query)) as items:
            async for item in items:
                view.receive(item)
                news.set()

    async def _read_context(self, choice: FlowSelection, context: ObserveFlows, view: View, news: Wakeup) -> None:
        """Follow the context in its own stream, so that it cannot crowd out the wanted flows."""
        query = FlowQuery(self._with_rate(context), follow=True, keeps=_context_only_filter(choice))
        async with aclosing(self.relay.flows(query)) as items:
            async for item in items:
                if isinstance(item, list):  # a loss shows as a partial row
                    view.receive(item)
                    news.set()

    async def _flows(self, choice: FlowSelection, query: FlowQuery) -> AsyncGenerator[Item, None]:
        """Yield the relay's items, with the context merged into the flows of the past."""
        async with aclosing(self.relay.flows(query)) as items:
            if choice.context:
                past, notifications = list[Flow](), list[Item]()
                async for item in items:
                    if isinstance(item, list):
                        past += item
                        continue
                    notifications.append(item)
                    if isinstance(item, LiveStart):
                        break
                past += await self._query_context(choice, choice.context, past)
                past.sort(key=lambda flow: flow.time_ns)
                for item in (*(past[at : at + MAX_ROWS] for at in range(0, len(past), MAX_ROWS)), *notifications):
                    yield item
            async for item in items:
                yield item

    async def _query_context(self, choice: FlowSelection, context: ObserveFlows, past: list[Flow]) -> list[Flow]:
        if not (parts := [*filter(_is_joinable, past)]):
            return []
        ports, times = {ends_key(flow)[2] for flow in parts}, [flow.time_ns for flow in parts]
        changes_port = any(flow.http or flow.next_hop == "proxy" or may_be_from_envoy(ends_key(flow)) for flow in parts)
        if len(ports) <= MAX_PORTS and not changes_port:
            by_port = FlowFilter(either=PeerFilter(ports=tuple(sorted(ports))))
            context = replace(context, required=(*context.required, (by_port,)))
        last_ns = max(times) + RETRY_NS * any(flow.is_layer7 for flow in parts)  # a response can be slow
        since_ns, until_ns = max(1, min(times) - RETRY_NS), min(last_ns, time.time_ns()) + 10**9
        query = FlowQuery(context, MAX_PAST, since_ns=since_ns, until_ns=until_ns, keeps=_context_only_filter(choice))
        async with aclosing(self.relay.flows(query)) as items:
            return [flow async for item in items if isinstance(item, list) for flow in item]

    async def _read_recorded_flows(self, choice: FlowSelection, view: View, news: Wakeup) -> None:
        selection = Selection(choice.shown or choice.wanted)
        query = ListFlows(with_queries=True, with_requests=True)
        try:
            while not view.links.refused:
                page = await self.session.call(RECORDER_FLOWS, query)
                for flow in page.flows:
                    if selection.matches(event := as_event(flow)):
                        view.links.add(event, flow.count)
                news.set()
                if not page.next:
                    return
                query = replace(query, after=page.next)
        except (Refused, Unavailable) as error:
            view.remarks.append(f"Failed to load earlier flows: {error}.")
            news.set()


def _open_view(choice: FlowSelection, now: float, *, is_live: bool) -> View:
    counts_past = not (is_live and choice.is_recorded)
    if choice.is_joined:
        return JoinedView(choice, now, counts_past=counts_past, is_live=is_live)
    return View(choice, now, counts_past=counts_past)


def _context_only_filter(choice: FlowSelection) -> Callable[[Flow], bool]:
    """Return a test for flows that can complete a wanted flow and are not wanted themselves."""
    wanted = Selection(choice.wanted)
    return lambda flow: _is_joinable(flow) and not wanted.matches(flow)


def _is_joinable(flow: Flow) -> bool:
    return flow.is_layer7 or is_attempt(flow)
