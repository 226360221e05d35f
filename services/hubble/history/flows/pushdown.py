"""Speeds up flow history queries by translating their filters into an SQL condition. No I/O.

The condition only preselects flows. It is built by evaluating the filters on the values that many
flows share, such as their source and destination. :mod:`cilia.flows.selection` later checks each
preselected flow against the full filters. A field that this module does not handle therefore makes
a query slower, but never wrong.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from cilia.contracts.flow_events import ANY_PEER, FlowFilter, ObserveFlows, PeerFilter
from cilia.flows.selection import FlowEnd, PeerSelection, Selection

F = TypeVar("F", FlowFilter, PeerFilter)
Terms = Callable[[str], Mapping[int, Any]]
"""Returns, by ID, at least the stored peers or contexts that a column has in the searched rows."""

MAX_FILTERS: Final = 64
"""With more filters than this, none is translated to SQL."""
_CONTEXT_FIELDS: Final = (
    "verdicts",
    "kinds",
    "protocols",
    "direction",
    "is_reply",
    "nodes",
    "reasons",
    "tcp_flags",
    "families",
    "headers",
    "queries",
)
_PEER_FIELDS: Final = ("pods", "identities", "prefixes", "workloads", "labels")
_ENDS: Final = ("source", "destination", "either")


class Pushdown:
    """Builds the SQL conditions of one query, and caches which peers and contexts match.

    Args:
        check_time: Raises if the query has taken too long.
    """

    def __init__(self, wanted: ObserveFlows, check_time: Callable[[], None]) -> None:
        self._check_time = check_time
        self._groups = [wanted.filters, *wanted.required]
        self._excluded = [*filter(_is_exact, wanted.excluded)]
        if sum(len(group) or 1 for group in self._groups) + len(self._excluded) > MAX_FILTERS:
            self._groups, self._excluded = [], []
        self._matches: dict[FlowFilter | PeerFilter, dict[int, bool]] = {}

    def condition(self, terms: Terms) -> str:
        """Return the SQL condition for some rows. It contains only numbers, and no client text."""
        groups = (_sql_or(self._filter_sql(each, terms) for each in group) for group in self._groups)
        return _sql_and((*groups, *(f"NOT {self._filter_sql(each, terms)}" for each in self._excluded)))

    def _filter_sql(self, wanted: FlowFilter, terms: Terms) -> str:
        return _sql_and(
            (
                self._term_sql(_keep_fields(wanted, _CONTEXT_FIELDS), "context", terms),
                self._peer_sql(wanted.source, "source", terms),
                self._peer_sql(wanted.destination, "destination", terms),
                _sql_or(self._peer_sql(wanted.either, end, terms) for end in ("source", "destination")),
            )
        )

    def _peer_sql(self, wanted: PeerFilter, column: str, terms: Terms) -> str:
        ports = _sql_in(f"{column}_port", wanted.ports) if wanted.ports else "1"
        services = self._term_sql(
            replace(FlowFilter(), **{column: _keep_fields(wanted, ("services", "names"))}), "context", terms
        )
        return _sql_and((ports, services, self._term_sql(_keep_fields(wanted, _PEER_FIELDS), column, terms)))

    def _term_sql(self, wanted: FlowFilter | PeerFilter, column: str, terms: Terms) -> str:
        if wanted in (ANY_PEER, FlowFilter()):
            return "1"
        known, present, matches = self._matches.setdefault(wanted, {}), terms(column), _matcher(wanted)
        for term in present.keys() - known.keys():
            self._check_time()
            known[term] = matches(present[term])
        return _sql_in(column, filter(known.get, present))


def _matcher(wanted: FlowFilter | PeerFilter) -> Callable[[Any], bool]:
    if isinstance(wanted, FlowFilter):
        return Selection(ObserveFlows((wanted,)).with_layer7()).matches
    selection = PeerSelection(wanted)
    return lambda peer: selection.matches(FlowEnd(port=0, **peer._asdict()))


def _is_exact(wanted: FlowFilter) -> bool:
    """Return True if SQL can evaluate the entire filter. Only such a filter can be negated."""
    ends = [getattr(wanted, end) for end in _ENDS]
    is_known = wanted == _keep_fields(wanted, (*_CONTEXT_FIELDS, *_ENDS))
    return is_known and all(end == _keep_fields(end, (*_PEER_FIELDS, "ports", "services", "names")) for end in ends)


def _keep_fields(wanted: F, fields: Iterable[str]) -> F:
    return type(wanted)(**{field: getattr(wanted, field) for field in fields})


def _sql_in(column: str, numbers: Iterable[int]) -> str:
    return f"{column} IN ({','.join(map(str, numbers))})"


def _sql_and(conditions: Iterable[str]) -> str:
    return f"({' AND '.join(conditions) or 1})"


def _sql_or(conditions: Iterable[str]) -> str:
    return f"({' OR '.join(conditions) or 0})"
