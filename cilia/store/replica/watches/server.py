"""Serves the watch calls of a component as long polls.

Only the leader serves them, because replicas group revisions into commits differently: a client
that alternated between them would often have to list again. A cursor survives a change of leader.
"""

import asyncio
import secrets
import time
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from cilia.bus.rpc.calls import serve_alone
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.watches import Update, Watch
from cilia.runtime.concurrency.deadline import seconds_left
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.replica.barrier import Recovering
from cilia.store.replica.resources import Resources
from cilia.store.replica.watches.view import Cursor, ItemFilter, View, read_cursor

MAX_WATCHES: Final = 256
"""Maximum number of open requests. They do not count towards the component's other requests."""
CPU_SHARE: Final = 0.2
"""Fraction of the event loop's time that the pages of all clients may take."""
COLLECT_SECONDS: Final = 0.05
"""Minimum interval at which an open request checks for changes."""
REFRESH_SECONDS: Final = 1.0
"""Interval at which an open request asks for a computed table to be updated."""
CATCH_UP_SECONDS: Final = 1.0
REPLY_SECONDS: Final = 0.5
"""Time before the caller's timeout at which a wait ends."""

AnyView = View[Any, Any, Any]


class WatchServer:
    """Serves some views. ``run`` must run while the replica leads."""

    def __init__(self, resources: Resources, *views: AnyView) -> None:
        self._resources = resources
        self._barrier = resources.mirror.barrier
        self._views = views
        self._id = secrets.token_hex(6)
        self._open = 0
        self._pacing = asyncio.Lock()
        self._rested_at = 0.0

    async def run(self) -> None:
        """Serve the calls until cancelled."""
        resources, calls = self._resources, dict[str, Any]()
        for view in self._views:
            calls |= view.call.handled_by(partial(self.watch, view))
        concurrency = 2 * MAX_WATCHES  # the other half responds "busy"
        await serve_alone(resources.bus, resources.service, calls, concurrency=concurrency, pauses=resources.checks.bus)

    async def watch(self, view: AnyView, request: Watch) -> Update[Any]:
        """Return the next page, or wait for a change.

        Raises:
            Refused: The request is invalid, or too many are open.
            Unavailable: This replica lags behind the cursor, or etcd's state is incomplete.
        """
        wanted, cursor = ItemFilter(view.call, request), read_cursor(view.call, request)
        if self._open >= MAX_WATCHES:
            raise Refused(Problem(ProblemCode.BUSY, f"{MAX_WATCHES} watch requests are open already; try again"))
        clock = asyncio.get_running_loop().time
        until = clock() + min(request.wait_seconds, seconds_left() - REPLY_SECONDS)
        self._open += 1
        try:
            await (view.refresh() if view.refresh else self._catch_up(view, cursor))
            is_paging = cursor.since != cursor.seen or cursor.began  # the client waits for more=false
            while True:
                update, cursor = await self._read_paced(view, cursor, wanted, request.limit)
                if is_paging or update.reset or update.items or update.deleted or update.more or clock() >= until:
                    return update
                await _wait_for_change(view, cursor.seen, until)
        finally:
            self._open -= 1

    async def _catch_up(self, view: AnyView, cursor: Cursor) -> None:
        """Wait for the cursor's revision, unless etcd itself lacks it."""

        def has_reached() -> bool:
            return view.log.sequence >= cursor.seen

        if await finishes_within(CATCH_UP_SECONDS, view.table.advanced.wait_until(has_reached)):
            return
        if await self._resources.mirror.confirm() >= cursor.seen and not has_reached():
            raise Unavailable(view.call.component, f"this replica has not processed etcd revision {cursor.seen} yet")

    async def _read_paced(
        self, view: AnyView, cursor: Cursor, wanted: ItemFilter, limit: int
    ) -> tuple[Update[Any], Cursor]:
        clock = asyncio.get_running_loop().time
        async with self._pacing:
            await asyncio.sleep(self._rested_at - clock())
            if self._barrier.is_recovering:  # a missing row would look like a deletion
                raise Recovering
            began, reset = time.thread_time(), self._reason_to_list(view, cursor)
            page = view.read_page(Cursor(cursor.query) if reset else cursor, wanted, limit)
            self._rested_at = clock() + (time.thread_time() - began) * (1 / CPU_SHARE - 1)
        cursor = replace(page.cursor, server=self._id, start=self._barrier.start_before(page.cursor.seen))
        return Update(
            reset, page.deleted, page.items, page.more, 0 if view.refresh else cursor.seen, str(cursor)
        ), cursor

    def _reason_to_list(self, view: AnyView, cursor: Cursor) -> str:
        """Return why the client needs a new list; empty if it can resume."""
        is_own = cursor.server == self._id
        if not cursor.seen:
            return "the request has no cursor"
        if view.refresh and not is_own:
            return "the component has a new leader"
        if cursor.epoch != view.log.epoch or cursor.seen > view.log.sequence:
            return "etcd was restored or rebuilt"
        # A restored etcd soon reaches the same revisions again, but with other starts of replicas.
        is_same_history = is_own or self._barrier.start_before(cursor.seen) == cursor.start
        if not (is_same_history and view.has_changes_for(cursor, is_own=is_own)):
            return f"the changes after revision {cursor.oldest} are no longer known"
        return ""


async def _wait_for_change(view: AnyView, since: int, until: float) -> None:
    clock = asyncio.get_running_loop().time
    while not view.has_changed(since) and (left := until - clock()) > 0:
        if view.refresh:
            await asyncio.sleep(min(left, REFRESH_SECONDS))
            await view.refresh()
        elif await finishes_within(left, view.table.advanced.wait()):
            await asyncio.sleep(COLLECT_SECONDS)
