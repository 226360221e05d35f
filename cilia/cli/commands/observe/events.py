"""``cilia events``: shows recent and live agent events."""

import argparse
from functools import partial

from cilia.cli.commands.arguments import Parsers, add_output, add_repeatable, leaf_command, parse_count, parse_since
from cilia.cli.commands.observe.stream import find_agents, print_stream
from cilia.cli.commands.output import Output, inform, say
from cilia.cli.commands.session import with_session
from cilia.client.formatting import format_time
from cilia.client.session import Session
from cilia.contracts.agent_events import AgentEvent
from cilia.contracts.flow_events import ObserveFlows
from cilia.flows.relay.events import agent_events
from cilia.flows.relay.query import FlowQuery


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    examples = "  cilia events --since 10m\n  cilia events --node node1 --last 5 -f -o json\n"
    parser = leaf_command(commands, "events", with_session(show), examples)
    add_repeatable(parser, "--node", metavar="NAME", help="only events of this node; repeatable")
    parser.add_argument("--last", type=parse_count, default=0, metavar="N", help="show only the last N events")
    parser.add_argument(
        "--since", type=parse_since, default=0, metavar="AGE", help="only events newer than this, such as 10m or 24h"
    )
    parser.add_argument("-f", "--follow", action="store_true", help="keep printing new events")
    add_output(parser, AgentEvent)


async def show(arguments: argparse.Namespace, session: Session) -> None:
    """Print past events, oldest first. With ``--follow``, continue with new events."""
    wanted = ObserveFlows(nodes=tuple(arguments.node))
    query = FlowQuery(wanted, arguments.last, not arguments.last, arguments.since, follow=arguments.follow)
    agents = await find_agents(session, query)
    if not await print_stream(
        session, agents, agent_events(agents, query), "events", partial(_print_event, arguments.output)
    ):
        inform("no events")


def _print_event(output: Output, event: AgentEvent) -> None:
    if output.is_data:
        output.item(event)
        return
    what = ": ".join(filter(None, (event.subject, event.detail)))
    labels = ",".join(event.labels) if output.form == "wide" else ""
    say(f"{format_time(event.time_ns)}  {event.node}  {event.kind:19}  {what}  {labels}".rstrip())
