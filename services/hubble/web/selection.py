"""Parses the web page's URL, which selects flows by ``cilia observe`` filters and a time."""

import argparse
import shlex
from contextlib import suppress
from typing import Final, NamedTuple, NoReturn

from cilia.client.flows.filters import Term, add_filter_options, term_values, wanted_flows
from cilia.contracts.flow_events import ObserveFlows
from cilia.contracts.names import TEXT_IN_WORDS, is_label, is_text, suggest
from cilia.contracts.times import parse_rfc3339
from cilia.errors import BadInput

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
"""Filters on which the two nodes of a connection can disagree, besides ``service``."""
_NO_TRACES: Final = Term("type", "", "trace", is_negated=True)


class FlowSelection(NamedTuple):
    """The flows that a viewer has selected."""

    wanted: ObserveFlows
    is_recorded: bool
    """Whether the recorder stores all fields that the filters use."""
    is_one_sided: bool
    """Whether the filters select the flows of only one of a connection's two nodes."""
    is_joined: bool = False
    """The table has one row per connection instead of one per flow."""
    context: ObserveFlows | None = None
    """Flows that complete the wanted ones, if the filters may match only one node's flow."""
    shown: ObserveFlows | None = None
    """Filters for the joined flows of ``wanted`` and ``context``."""
    by_service: bool = False
    """``shown`` filters by Service, which only the client's node knows."""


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
    if not (choice.is_joined and any(term.subject in (*OUTCOME_FILTERS, "service") for term in terms)):
        return choice
    return choice if choice.is_one_sided else _with_context(choice, arguments.terms, cluster)


def _with_context(choice: FlowSelection, terms: list[Term], cluster: str) -> FlowSelection:
    def flows_of(terms: list[Term]) -> ObserveFlows:
        return wanted_flows(argparse.Namespace(terms=terms, negates=False, until=0), cluster)

    wanted = choice.wanted
    if term_values(terms, "service"):  # the node that knows the Service may not be the one that drops
        kept = [term for term in terms if term.subject not in OUTCOME_FILTERS or term.subject == "type"]
        if term_values(terms, "type"):
            kept.append(Term("type", "", "verdict"))
        wanted = flows_of(kept).with_layer7()
    shared = [term for term in terms if term.subject not in (*OUTCOME_FILTERS, "service")]
    return choice._replace(
        wanted=wanted,
        context=flows_of([*shared, _NO_TRACES]),
        shown=choice.wanted,
        by_service=any(term.subject == "service" for term in terms),
    )


def read_time(text: str) -> int:
    """Parse a time as Unix time in ns. An empty string gives 0, which means now.

    Raises:
        BadInput: The text is not a valid time.
    """
    with suppress(ValueError, OverflowError):
        if 0 <= (time_ns := parse_rfc3339(text) if text else 0) < 1 << 63:
            return time_ns
    raise BadInput("at", f"{text!r} is not a valid time; example: 2026-01-31T12:00:00Z")
