"""``cilia monitor``: flow events of the nodes' kernels, chosen by the nodes: as they happen, and
those that they, or hubble's history, remember.
"""

import argparse
from contextlib import aclosing

from cilia.commands.arguments import Nouns, add_output, parse_count, sole_command
from cilia.commands.observe.filters import add_filters, wanted_flows
from cilia.commands.observe.pods import require_pods
from cilia.commands.observe.printer import FlowPrinter
from cilia.commands.output import format_time, name_some, note, warn
from cilia.commands.session import Session, if_known, note_listening, with_session
from cilia.contracts.flow_events import Flow
from cilia.contracts.ids import NodeName
from cilia.contracts.tables import NODES, Node
from cilia.errors import BadInput, Unavailable
from cilia.relay.agents import ClusterAgents
from cilia.relay.live import meanwhile
from cilia.relay.notices import Horizon, Listening, Loss, NodeNotice, NodeState
from cilia.relay.query import FlowQuery
from cilia.relay.relay import Relay


def add_parser(nouns: Nouns) -> None:
    """Add the noun."""
    parser = sole_command(
        nouns,
        "monitor",
        with_session(show),
        "  cilia monitor --verdict DROPPED\n  cilia monitor --last 20 -n shop --not --reply\n"
        "  cilia monitor --since 5m --follow --to-pod shop/db --port 5432 -o jsonpb\n\n"
        "Unless it is asked for the past, it follows. --since and --until reach hubble's\nhistory.\n",
    )
    add_filters(parser)
    parser.add_argument("--first", type=parse_count, metavar="N", help="only the oldest so many")
    parser.add_argument("--all", action="store_true", help="all that the nodes remember")
    add_output(parser, Flow, "compact", "jsonpb", default="compact")


async def show(arguments: argparse.Namespace, session: Session) -> int:
    """Print flows of the past, and those that come until told to stop."""
    query, printer = read_query(arguments), FlowPrinter(arguments, session)
    if query.wanted.nodes:
        await session.require_nodes(query.wanted.nodes)
    agents, missing = await _find_agents(session, query), set[NodeName]()

    async def print_flows() -> None:
        is_live = False
        async with aclosing(Relay(agents).flows(query)) as items, meanwhile(session.watch_bus()):
            async for item in items:
                match item:
                    case list():
                        for flow in item:
                            printer.print(flow)
                    case Listening():
                        is_live = True
                        await note_listening()
                    case NodeNotice(nodes=nodes) if not is_live:
                        missing.update(nodes)
                        warn(f"no answer from {name_some(nodes)}: flows there are missing")
                    case _ if session.bus.connected:
                        _tell(item)

    if query.follow:
        await require_pods(session, arguments.terms)
        return await printer.run(print_flows())
    code = await printer.run(print_flows())
    if not printer.printed:
        if missing and missing >= {*(query.wanted.nodes or agents.nodes())}:
            raise Unavailable(name_some(missing), "no agent tells its flows")
        await require_pods(session, arguments.terms)  # only now: one that is gone may have flows
        note("no flows")
    return code


def read_query(arguments: argparse.Namespace) -> FlowQuery:
    """Return what a command line asks for.

    Raises:
        BadInput: Its options contradict each other.
    """
    for one, other in (("first", "last"), ("first", "follow"), ("all", "first"), ("all", "last")):
        if getattr(arguments, one) and getattr(arguments, other):
            raise BadInput(f"--{one}", f"can't be with --{other}")
    number, oldest_first = arguments.first or arguments.last or 0, bool(arguments.first or arguments.all)
    follow = arguments.follow or not (number or oldest_first or arguments.since or arguments.until)
    wanted = wanted_flows(arguments)
    if wanted.records_seconds and arguments.output.form == "jsonpb":
        raise BadInput("--type record", "Hubble's flows have no records; -o json shows them")
    return FlowQuery(wanted, number, oldest_first, arguments.since, arguments.until, follow)


async def _find_agents(session: Session, query: FlowQuery) -> ClusterAgents:
    """Return the agents, as far as a query has to know them: it may follow without ipam."""
    stale = await if_known("which nodes are silent", session.stale_nodes()) or {}
    if query.looks_back and not query.wanted.nodes:
        nodes = await session.read(NODES)
    else:
        nodes = {name: Node(name, "") for name in query.wanted.nodes or stale}
    return ClusterAgents(session.bus, lambda: nodes, lambda: stale)


def _tell(notice: Loss | Horizon | NodeNotice) -> None:
    match notice:
        case Loss(node, cause, count):
            note(f"{node}: {count} {cause}")
        case Horizon(since_ns, nodes):
            warn(f"flows of {name_some(nodes)} before {format_time(since_ns)} are only in 'cilia flows'")
        case NodeNotice(NodeState.UNAVAILABLE, nodes):
            warn(f"nothing is shown of {name_some(nodes)}: no agent is heard there")
        case NodeNotice(NodeState.BUSY, nodes):
            warn(f"nothing is shown of {name_some(nodes)} yet: too many observe it")
