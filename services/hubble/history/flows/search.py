"""Searches the flow history on disk for one page of a query's results.

The search reads a limited range of flows at a time, to bound its duration and memory use.
"""

import time
from collections.abc import Callable, Iterator
from functools import cache, partial
from itertools import groupby
from operator import attrgetter
from sqlite3 import Connection
from typing import Any, Final

import msgspec

from cilia.contracts.flow_events import Flow, RecalledFlows, RecallFlows
from cilia.contracts.messages import Problem, ProblemCode
from cilia.flows.relay.gaps import limit_gaps
from cilia.flows.relay.history import MAX_SHIFT_NS
from cilia.flows.selection import Selection, size_problem
from cilia.runtime.errors import Refused
from services.hubble.history.database import FOREVER, PAGE_BYTES, scalar, select, to_json
from services.hubble.history.flows.completeness import read_complete_nodes, read_gaps
from services.hubble.history.flows.pages import period_of
from services.hubble.history.flows.pushdown import Pushdown
from services.hubble.history.flows.rows import CONTEXTS, IS_LAYER7, PEERS, Row, decode_flow, decode_term
from services.hubble.history.flows.writing import KeyedFlow

PAGE_SECONDS: Final = 1.0
"""Time after which a page ends even if it is empty, because writes and other queries are
waiting.
"""
MAX_SECONDS: Final = 4.0
"""Time after which a search that cannot end its page is refused."""
FIRST_WINDOW: Final = 512
MAX_WINDOW: Final = 32_768
"""Maximum number of rows that one SQL query filters."""


def read_start_time(sql: Connection) -> int:
    """Return the time before which the archive has no node's flows."""
    return scalar(sql, "SELECT since FROM archive") or time.time_ns()


class Search:
    """The search for one page of flows.

    Raises:
        Refused: A filter is invalid, or there are too many filters.
    """

    def __init__(self, sql: Connection, request: RecallFlows, clock: Callable[[], float] = time.monotonic) -> None:
        if reason := size_problem(request.wanted):
            raise Refused(Problem(ProblemCode.INVALID, reason, "wanted"))
        try:
            self._selection = Selection(request.wanted)
        except ValueError as error:
            raise Refused(Problem(ProblemCode.INVALID, str(error), "wanted")) from error
        self._sql, self._request, self._clock = sql, request, clock
        self._pushdown = Pushdown(request.wanted, self._check_deadline)
        self._began = clock()
        self._terms: dict[int, Any] = {}
        self._dictionaries: dict[str, dict[int, Any]] = {}
        self._step = 1 if request.oldest_first else -1
        named = "nodes WHERE ?1 = '[]' OR name IN (SELECT value FROM json_each(?1))"
        self._nodes = dict(select(sql, "id, since", named, to_json(request.wanted.nodes)))

    def page(self) -> RecalledFlows:
        """Return the next flows. A page ends between sort keys, so that any replica can
        continue.
        """
        found, free_bytes = list[KeyedFlow](), PAGE_BYTES
        for place, flows in self._scan_windows():
            if found and len(found) + len(flows) > self._request.last:
                return self._build_page(found, place)
            for flow in flows[: max(self._request.last, 0)]:
                if free_bytes > -PAGE_BYTES:  # only forged times put this much under one sort key
                    found.append((place, flow))
                    free_bytes -= len(msgspec.json.encode(flow))
            if free_bytes <= 0 or len(found) >= self._request.last or self._clock() > self._began + PAGE_SECONDS:
                return self._build_page(found, place + self._step)
        return self._build_page(found, 0)

    def _check_deadline(self) -> None:
        if self._clock() > self._began + MAX_SECONDS:
            raise Refused(
                Problem(
                    ProblemCode.EXHAUSTED,
                    f"the search timed out after {MAX_SECONDS:g} s; use simpler filters",
                    "wanted",
                )
            )

    def _build_page(self, found: list[KeyedFlow], following: int) -> RecalledFlows:
        request, since_ns = self._request, max((read_start_time(self._sql), *self._nodes.values()))
        found.sort(key=lambda placed: placed[1].time_ns, reverse=not request.oldest_first)
        starts_earlier = request.since_ns < since_ns and not request.before
        return RecalledFlows(
            tuple(flow for _, flow in found),
            following,
            since_ns,
            gaps=limit_gaps(read_gaps(self._sql, request.wanted.nodes, *period_of(request, following))),
            whole_nodes=read_complete_nodes(self._sql, request.wanted.nodes) if starts_earlier else (),
            shifts=tuple(place - flow.time_ns for place, flow in found),
        )

    def _scan_windows(self) -> Iterator[tuple[int, list[Flow]]]:
        """Yield the sort keys up to which the search is complete, each with its matching flows."""
        request, size = self._request, FIRST_WINDOW
        limits = (request.since_ns, (request.until_ns or FOREVER) + MAX_SHIFT_NS)
        start, stop = limits[:: self._step]
        start, stop = (min(max(each, 0), FOREVER) for each in (request.before or start, stop))
        order = "ASC" if request.oldest_first else "DESC"
        query = f"SELECT place FROM flows WHERE place BETWEEN ? AND ? ORDER BY place {order} LIMIT 1 OFFSET ?"
        while (end := scalar(self._sql, query, *(start, stop)[:: self._step], size)) is not None:
            yield from self._window(start, end, size)
            yield end, []
            start, size = end + self._step, min(2 * size, MAX_WINDOW)
        yield from self._window(start, stop, size)

    def _window(self, start: int, end: int, size: int) -> Iterator[tuple[int, list[Flow]]]:
        window = "flows WHERE place BETWEEN {} AND {}".format(*(start, end)[:: self._step])
        if not self._request.wanted.records_seconds:
            window += " AND is_record != 1"
        if not self._request.wanted.wants_layer7:
            window += f" AND is_record != {IS_LAYER7}"
        if self._request.wanted.nodes:
            window += f" AND node IN ({','.join(map(str, self._nodes))})"
        condition = self._pushdown.condition(cache(partial(self._terms_in, window, size)))
        rows = [*map(Row._make, select(self._sql, ", ".join(Row._fields), f"{window} AND {condition}"))]
        terms = self._load_terms({term for row in rows for term in (row.context, row.source, row.destination)})
        for place, alike in groupby(rows[:: self._step], attrgetter("place")):
            flows = (decode_flow(row, terms[row.context], terms[row.source], terms[row.destination]) for row in alike)
            yield place, [*filter(self._is_wanted, flows)]

    def _is_wanted(self, flow: Flow) -> bool:
        is_in_time = self._request.since_ns <= flow.time_ns <= (self._request.until_ns or FOREVER)
        return is_in_time and self._selection.matches(flow)

    def _terms_in(self, window: str, size: int, column: str) -> dict[int, Any]:
        """Return the peers or contexts that a column has in a window of rows.

        If the archive has fewer of them than the window has rows, return all of them.
        """
        kind = CONTEXTS if column == "context" else PEERS
        if kind not in self._dictionaries and not scalar(self._sql, f"SELECT 1 FROM {kind} LIMIT 1 OFFSET ?", size):
            self._dictionaries[kind] = self._load_terms({term for (term,) in select(self._sql, "id", kind)})
        if kind in self._dictionaries:
            return self._dictionaries[kind]
        listed = scalar(self._sql, f"SELECT json_group_array({column}) FROM {window}")
        return self._load_terms(msgspec.json.decode(listed, type=set[int]))  # faster than DISTINCT

    def _load_terms(self, terms: set[int]) -> dict[int, Any]:
        missing = to_json(terms - self._terms.keys())
        found = select(self._sql, "id, json", "terms WHERE id IN (SELECT value FROM json_each(?))", missing)
        self._terms.update((term, decode_term(text)) for term, text in found)
        return {term: self._terms[term] for term in terms}
