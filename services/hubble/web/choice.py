"""Parses the flow selection in the page's URL: ``cilia observe`` filters and a time."""

import argparse
import shlex
from contextlib import suppress
from typing import Final, NamedTuple, NoReturn

from cilia.commands.observe.filters import Term, add_terms, values_of, wanted_flows
from cilia.contracts.flow_events import ObserveFlows
from cilia.contracts.names import TEXT_IN_WORDS, is_label, is_text, suggest
from cilia.contracts.times import parse_rfc3339
from cilia.errors import BadInput

RECORDED: Final = (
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
"""Subjects of filters that mean the same for distinct flows as for single ones."""


class Choice(NamedTuple):
    """Flows that a viewer wants."""

    wanted: ObserveFlows
    is_recorded: bool
    """The recorder knows all that the filters ask about."""
    is_one_sided: bool
    """Only one of the two nodes of a connection tells of it."""


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise BadInput("filter", message.removeprefix("argument "))


def read_filter(text: str, cluster: str = "") -> Choice:
    """Read options such as ``--namespace shop --not --port 53``, for the flows of a cluster.

    Traces must be asked for: a connection has several, which would push its verdict off the table.

    Raises:
        BadInput: Names the option and the value that make no sense.
    """
    parser = _Parser(add_help=False, allow_abbrev=False)
    add_terms(parser)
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
    for node in values_of(terms, "node"):
        if not is_label(node):  # it becomes part of a subject on the bus
            parser.error(f"--node: {node!r} is not a valid node name")
    if not values_of(terms, "type") and not values_of(terms, "reply"):
        arguments.terms = [*terms, Term("type", "", "trace", is_negated=True)]
    return Choice(
        wanted_flows(arguments, cluster).with_dns(),
        is_recorded=all(term.subject in RECORDED and term.option != "--from-port" for term in terms),
        is_one_sided=any(len(set(values_of(terms, subject))) == 1 for subject in ("node", "traffic-direction")),
    )


def read_time(text: str) -> int:
    """Return Unix time in ns; 0 for an empty text, which means now.

    Raises:
        BadInput: It is no time.
    """
    with suppress(ValueError, OverflowError):
        if 0 <= (time_ns := parse_rfc3339(text) if text else 0) < 1 << 63:
            return time_ns
    raise BadInput("at", f"{text!r} is not a valid time; example: 2026-01-31T12:00:00Z")
