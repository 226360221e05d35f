"""Parses the web page's URL, which selects flows by ``cilia observe`` filters and a time."""

import argparse
import shlex
from collections.abc import Iterable
from contextlib import suppress
from typing import Final, NamedTuple, NoReturn

from msgspec.structs import replace

from cilia.client.flows.filters import Term, add_filter_options, term_values, wanted_flows
from cilia.contracts.flow_events import LAYERS, FlowFilter, ObserveFlows
from cilia.contracts.names import TEXT_IN_WORDS, is_label, is_text, suggest
from cilia.contracts.times import parse_rfc3339
from cilia.flows.selection import size_problem
from cilia.runtime.errors import BadInput

RECORDED_FILTERS: Final = (
    "cluster",
    "namespace",
    "label",
    "workload",
    "identity",
    "fqdn",
    "verdict",
    "protocol",
    "port",
    "traffic-direction",
)
"""Filters that have the same meaning for the recorder's distinct flows as for single events."""
OUTCOME_FILTERS: Final = ("verdict", "type", "drop-reason-desc")
"""Filters on which the two nodes of a connection can disagree."""
RESPONSE_FILTERS: Final = ("http-status", "dns-rcode", "failed", "reply")
NODE_FILTERS: Final = ("service", "policy")
"""Filters on facts that only one of the two nodes may know."""
PARTIAL_FILTERS: Final = (*OUTCOME_FILTERS, *RESPONSE_FILTERS, *NODE_FILTERS, "http-header")
"""Filters that match only some of the flows of a row."""
_NO_TRACES: Final = Term("type", "", "trace", is_negated=True)


class FlowSelection(NamedTuple):
    """The flows that a viewer has selected."""

    wanted: ObserveFlows
    is_recorded: bool
    """Whether the recorder stores all fields that the filters use."""
    is_one_sided: bool
    """Whether the filters select the flows of only one of a connection's two nodes."""
    is_joined: bool = False
    """The table has one row per connection, request or lookup instead of one per flow."""
    context: ObserveFlows | None = None
    """Flows that complete the wanted ones, if the filters may match only a part of a row."""
    shown: ObserveFlows | None = None
    """Filters for the joined flows of ``wanted`` and ``context``."""
    maps_rows: bool = False
    """The map gets each connection after it is joined, because of one of NODE_FILTERS."""
    by_result: bool = False
    """The filters select by verdict or by status."""
    by_reply: bool = False
    """The filters ask for replies, so they apply to a request's response."""
    keeps_connections: bool = False
    """A connection has its own row even if it has requests."""


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise BadInput("filter", message.removeprefix("argument "))


def read_filter(text: str, cluster: str = "", rows: str = "flows") -> FlowSelection:
    """Parse filter options such as ``--namespace shop --not --port 53``.

    Trace events are excluded unless a filter requests them. A connection has several, which would
    push its verdict off the table.

    Args:
        rows: What a row of the table is: ``flows`` or ``connections``.

    Raises:
        BadInput: An option or value is invalid. The message names it.
    """
    if rows not in ("flows", "connections"):
        raise BadInput("rows", f"{rows!r} is not one of flows, connections")
    parser = _Parser(add_help=False, allow_abbrev=False)
    add_filter_options(parser)
    if not is_text(text):
        parser.error(f"must be {TEXT_IN_WORDS}")
    try:
        arguments, unknown = parser.parse_known_args(shlex.split(text), argparse.Namespace(since=0, until=0))
    except ValueError as error:
        parser.error(f"{text!r}: {error}")
    if unknown:
        near = suggest(unknown[0], parser._option_string_actions) or "; example: --namespace shop"
        parser.error(f"{unknown[0]!r} is not a filter{near}")
    terms = arguments.terms
    for node in term_values(terms, "node"):
        if not is_label(node):  # it becomes part of a subject on the bus
            parser.error(f"--node: {node!r} is not a valid node name")
    if not term_values(terms, "type") and not term_values(terms, "reply"):
        arguments.terms = [*terms, _NO_TRACES]
    choice = FlowSelection(
        wanted_flows(arguments, cluster).with_layer7(),
        is_recorded=all(term.subject in RECORDED_FILTERS and term.option != "--from-port" for term in terms),
        is_one_sided=any(len(set(term_values(terms, subject))) == 1 for subject in ("node", "traffic-direction")),
        is_joined=rows == "connections",
    )
    choice = _select_rows(choice, terms, arguments.terms[len(terms) :], cluster) if choice.is_joined else choice
    if reason := size_problem(choice.wanted):
        parser.error(reason)
    return choice


def _select_rows(choice: FlowSelection, terms: list[Term], implied: list[Term], cluster: str) -> FlowSelection:
    """Widen a selection, so that it gets all the flows of each matching row."""

    def flows_of(terms: list[Term]) -> ObserveFlows:
        return _with_responses(wanted_flows(argparse.Namespace(terms=terms, negates=False, until=0), cluster))

    subjects = {term.subject for term in terms}
    shared = [term for term in terms if term.subject not in PARTIAL_FILTERS]
    return choice._replace(
        wanted=flows_of([*_terms_of_one_flow(terms), *implied]),
        context=flows_of([*shared, _NO_TRACES]) if shared != terms else None,
        shown=choice.wanted,
        maps_rows=not subjects.isdisjoint(NODE_FILTERS),
        by_result=not subjects.isdisjoint(OUTCOME_FILTERS + RESPONSE_FILTERS),
        by_reply=bool(term_values(terms, "reply")),
        keeps_connections="type" in subjects,
    )


def _terms_of_one_flow(terms: list[Term]) -> list[Term]:
    """Return the terms that at least one flow of each matching row matches by itself."""
    required = {term.subject for term in terms if not term.is_negated}
    if required & {"http-status", "dns-rcode", "failed"}:  # a response lacks its request's verdict and headers
        return [term for term in terms if term.subject not in (*OUTCOME_FILTERS, "policy", "http-header")]
    if any(term.subject in OUTCOME_FILTERS and term.text.lower() != "forwarded" for term in terms):
        terms = [term for term in terms if term.subject != "policy"]  # it may be that of the other node
    if "service" not in required:
        return terms
    # The backend's node may report a drop without its Service.
    kept = [term for term in terms if term.subject not in OUTCOME_FILTERS or term.subject == "type"]
    return [*kept, Term("type", "", "verdict")] if "type" in required else kept


def _with_responses(wanted: ObserveFlows) -> ObserveFlows:
    """Make filters by source or destination treat a response like its request."""

    def mirrored(filters: Iterable[FlowFilter]) -> tuple[FlowFilter, ...]:
        return tuple(
            replace(each, source=each.destination, destination=each.source, is_reply=True, headers=LAYERS)
            for each in filters
            if each.source != each.destination
        )

    first, *others = (group + mirrored(group) for group in (wanted.filters, *wanted.required))
    requests = (replace(each, is_reply=False) if each.source != each.destination else each for each in wanted.excluded)
    excluded = (*requests, *mirrored(wanted.excluded))
    return replace(wanted, filters=first, required=tuple(others), excluded=excluded).with_layer7()


def read_time(text: str) -> int:
    """Parse a time as Unix time in ns. An empty string gives 0, which means now.

    Raises:
        BadInput: The text is not a valid time.
    """
    with suppress(ValueError, OverflowError):
        if 0 <= (time_ns := parse_rfc3339(text) if text else 0) < 1 << 63:
            return time_ns
    raise BadInput("at", f"{text!r} is not a valid time; example: 2026-01-31T12:00:00Z")
