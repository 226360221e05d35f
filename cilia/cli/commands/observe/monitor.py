"""``cilia monitor``: shows live or past flow events.

Past flows come from the agents' buffers and the hubble component's flow history. The nodes apply
the filters before they send flows.
"""

import argparse

from cilia.cli.commands.arguments import Parsers, add_output, leaf_command, parse_count
from cilia.cli.commands.observe.filters import add_filters
from cilia.cli.commands.observe.pods import require_pods
from cilia.cli.commands.observe.printer import FlowPrinter
from cilia.cli.commands.observe.stream import find_agents, print_stream
from cilia.cli.commands.output import inform
from cilia.cli.commands.session import with_session
from cilia.client.flows.filters import wanted_flows
from cilia.client.session import Session
from cilia.contracts.flow_events import Flow
from cilia.flows.relay.query import FlowQuery
from cilia.flows.relay.relay import Relay
from cilia.flows.selection import size_problem
from cilia.runtime.errors import BadInput


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    parser = leaf_command(
        commands,
        "monitor",
        with_session(show),
        "  cilia monitor --verdict DROPPED\n  cilia monitor --last 20 -n shop --not --reply\n"
        "  cilia monitor --since 5m --follow --to-pod shop/db --port 5432 -o jsonpb\n\n"
        "Follows live flows unless past flows are requested.\n"
        "--since and --until also search hubble's history.\n",
    )
    add_filters(parser)
    parser.add_argument("--first", type=parse_count, metavar="N", help="show only the oldest N flows")
    parser.add_argument("--all", action="store_true", help="show all flows that the nodes have buffered")
    parser.add_argument(
        "--dns", action="store_true", help="include DNS flows in JSON and YAML, which omit them by default"
    )
    parser.add_argument(
        "--http", action="store_true", help="include HTTP and TLS flows in JSON and YAML, which omit them by default"
    )
    add_output(parser, Flow, "compact", "dict", "jsonpb", default="compact")


async def show(arguments: argparse.Namespace, session: Session) -> int:
    """Print past flows, live flows or both, as the options request."""
    query, printer = read_query(arguments, session.cluster), FlowPrinter(arguments, session)
    agents = await find_agents(session, query)
    if query.follow:
        await require_pods(session, arguments.terms)
    code = await printer.run(print_stream(session, agents, Relay(agents).flows(query), "flows", printer.print))
    if not (printer.printed or query.follow):
        await require_pods(session, arguments.terms)  # checked late, because a deleted pod may have flows
        inform("no flows")
    return code


def read_query(arguments: argparse.Namespace, cluster: str = "") -> FlowQuery:
    """Return the flow query for the command line.

    Raises:
        BadInput: The options contradict each other.
    """
    for one, other in (("first", "last"), ("first", "follow"), ("all", "first"), ("all", "last")):
        if getattr(arguments, one) and getattr(arguments, other):
            raise BadInput(f"--{one}", f"cannot be combined with --{other}")
    number, oldest_first = arguments.first or arguments.last or 0, bool(arguments.first or arguments.all)
    follow = arguments.follow or not (number or oldest_first or arguments.since or arguments.until)
    wanted = wanted_flows(arguments, cluster)
    # A script that counts packets would count L7 flows too, so it must ask for them.
    shows_all = not arguments.output.is_data or arguments.output.form == "jsonpb"
    wanted = wanted.with_http() if arguments.http or shows_all else wanted
    wanted = wanted.with_dns() if arguments.dns or shows_all else wanted
    if reason := size_problem(wanted):
        raise BadInput("filters", reason)
    if wanted.records_seconds and arguments.output.form == "jsonpb":
        raise BadInput("--type record", "not supported by -o jsonpb; use -o json")
    return FlowQuery(wanted, number, oldest_first, arguments.since, arguments.until, follow)
