"""Feeds a viewer: initial state from the recorder, then live flows and volumes from the relay."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from cilia.commands.observe.record import as_event
from cilia.commands.session import Session
from cilia.contracts.flows import FlowPage, ListFlows
from cilia.errors import Refused, Unavailable
from cilia.notify import Wakeup
from cilia.pace import Pace
from cilia.relay.query import FlowQuery
from cilia.relay.relay import Relay
from cilia.selection import Selection
from services.hubble.web.choice import Choice
from services.hubble.web.messages import Update
from services.hubble.web.view import MAX_ROWS, RECORDS_SECONDS, View

FLOWS_PER_SECOND: Final = 3000
"""Flows that a viewer takes from all nodes together."""
UPDATE_SECONDS: Final = 0.01
"""Least pause between two updates."""
WINDOW_NS: Final = 300 * 10**9
"""Time before a moment of the past whose flows are its map."""
MAX_PAST: Final = 10_000


@dataclass(frozen=True, slots=True)
class Feed:
    """Sources of all viewers' updates."""

    session: Session
    relay: Relay

    async def follow(self, choice: Choice, send: Callable[[Update], Awaitable[None]]) -> None:
        """Send updates until cancelled; also empty ones, by which a dead connection shows.

        Raises:
            ExceptionGroup: The error of ``send``, or ``Unavailable`` if the bus is away.
        """
        clock, news = asyncio.get_running_loop().time, Wakeup()
        view = View(choice, clock(), counts_past=not choice.is_recorded)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._read_relay(choice, view, news))
            if choice.is_recorded:
                group.create_task(self._read_record(choice, view, news))
            while True:
                await news.wait(RECORDS_SECONDS)
                await send(view.take(clock()))
                await asyncio.sleep(UPDATE_SECONDS)

    async def recall(self, choice: Choice, time_ns: int) -> Update:
        """Return the view of the minutes up to a time.

        Raises:
            Unavailable: The history fell silent.
        """
        view, found, pace = View(choice, 0.0, counts_past=True), 0, Pace()
        wanted = replace(choice.wanted, records_seconds=RECORDS_SECONDS)  # for connections that began earlier
        query = FlowQuery(wanted, MAX_PAST, since_ns=max(1, time_ns - WINDOW_NS), until_ns=time_ns)
        async with aclosing(self.relay.flows(query)) as items:
            async for item in items:
                view.hear(item)
                found += len(item) if isinstance(item, list) else 0
                await pace.keep()
        if found >= MAX_PAST:
            view.remarks.append(f"The map shows only the last {MAX_PAST:,} flows before that time.")
        return view.take(0.0)

    async def _read_relay(self, choice: Choice, view: View, news: Wakeup) -> None:
        nodes = len(choice.wanted.nodes or self.relay.agents.nodes()) or 1
        wanted = replace(choice.wanted, rate=max(1, FLOWS_PER_SECOND // nodes), records_seconds=RECORDS_SECONDS)
        query = FlowQuery(wanted, MAX_ROWS if choice.is_recorded else 10 * MAX_ROWS, follow=True)
        async with aclosing(self.relay.flows(query)) as items:
            async for item in items:
                view.hear(item)
                news.set()

    async def _read_record(self, choice: Choice, view: View, news: Wakeup) -> None:
        selection, query = Selection(choice.wanted), ListFlows(with_queries=True)
        try:
            while not view.links.refused:
                page = await self.session.request("recorder", "flows", query, FlowPage)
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
