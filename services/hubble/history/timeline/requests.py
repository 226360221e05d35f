"""Serves requests for past policies, identities, endpoints and verdicts.

:mod:`cilia.contracts.timeline` defines the messages.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, TypeVar

import msgspec

from cilia.bus.rpc.calls import Calls
from cilia.contracts import timeline
from cilia.contracts.explanations import Explained
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.tables import ENDPOINTS, IDENTITIES, NODES, POLICIES, PREFIXES, Table
from cilia.contracts.timeline import ExplainAt, ListAt, Page, PastEndpoint, PastIdentity, PastPolicy
from cilia.contracts.times import format_rfc3339
from cilia.manifests.errors import PolicyError
from cilia.model.policy.engine.options import Options
from cilia.model.policy.stored.state import StoredState
from cilia.runtime.errors import Refused
from services.hubble.history.database import Database
from services.hubble.history.timeline.reading import read_page, read_timeline

K = TypeVar("K")
V = TypeVar("V")


class TimelineRequests:
    """Handles requests from the timeline database.

    Args:
        reach: Waits briefly until the timeline is written up to a given time.
    """

    def __init__(self, database: Database, reach: Callable[[int], Awaitable[None]], options: Options) -> None:
        self._database, self._reach, self._options = database, reach, options
        self._judging = asyncio.Lock()  # a verdict holds a whole state in memory

    @property
    def calls(self) -> Calls:
        """The calls, for :func:`cilia.bus.rpc.calls.serve`."""
        return {
            **timeline.HUBBLE_TIMELINE.handled_by(lambda _: self._database.read(read_timeline)),
            **timeline.HUBBLE_POLICIES_AT.handled_by(partial(self._list, POLICIES, _converter_to(PastPolicy))),
            **timeline.HUBBLE_IDENTITIES_AT.handled_by(
                partial(self._list, IDENTITIES, lambda key, row: PastIdentity(key, row.labels))
            ),
            **timeline.HUBBLE_ENDPOINTS_AT.handled_by(partial(self._list, ENDPOINTS, _converter_to(PastEndpoint))),
            **timeline.HUBBLE_VERDICT_AT.handled_by(self._explain),
        }

    async def _list(self, table: Table[Any, Any], view: Callable[[Any, Any], V], request: ListAt) -> Page[V]:
        await self._reach(request.time_ns)
        page = await self._read_page(table, request)
        return Page(tuple(view(*item) for item in page.items), page.next)

    async def _explain(self, request: ExplainAt) -> Explained:
        await self._reach(request.time_ns)
        async with self._judging:
            state = StoredState(
                await self._read_all_rows(POLICIES, request.time_ns),
                await self._read_all_rows(IDENTITIES, request.time_ns),
                await self._read_all_rows(ENDPOINTS, request.time_ns),
                await self._read_all_rows(NODES, request.time_ns),
                await self._read_all_rows(PREFIXES, request.time_ns),
            )
            try:
                return await asyncio.to_thread(state.explain, request.flow, self._options)
            except PolicyError as error:
                raise Refused(
                    Problem(ProblemCode.NOT_FOUND, f"at {format_rfc3339(request.time_ns)}, {error}")
                ) from error

    async def _read_page(self, table: Table[K, V], request: ListAt) -> Page[tuple[K, V]]:
        return await self._database.read(lambda sql: read_page(sql, table, request))

    async def _read_all_rows(self, table: Table[K, V], time_ns: int) -> dict[K, V]:
        page = await self._read_page(table, ListAt(time_ns))
        rows = dict(page.items)
        while page.next:
            page = await self._read_page(table, ListAt(time_ns, page.next))
            rows.update(page.items)
        return rows


def _converter_to(item: type[V]) -> Callable[[object, object], V]:
    return lambda _, row: msgspec.convert(row, item, from_attributes=True)
