"""``cilia events``: what has changed on the nodes, as their agents remember it, and as it comes."""

import argparse
from typing import Final

from cilia.commands.arguments import Nouns, add_output, parse_count, parse_since, sole_command
from cilia.commands.output import Output, format_time, name_some, note, say, warn
from cilia.commands.session import READ_SECONDS, Session, note_listening, with_session
from cilia.contracts.agent_events import AgentEvent, AgentEvents, RecallEvents
from cilia.contracts.ids import NodeName
from cilia.contracts.names import is_label
from cilia.errors import Unavailable, Unknown

MOST_RECALLED: Final = 100_000
"""Events that are asked of all nodes together."""


def add_parser(nouns: Nouns) -> None:
    """Add the noun."""
    examples = "  cilia events --since 10m\n  cilia events --node node1 --last 5 -f -o json\n"
    parser = sole_command(nouns, "events", with_session(show), examples)
    parser.add_argument("--node", action="append", default=[], metavar="NAME", help="only of this node; repeatable")
    parser.add_argument("--last", type=parse_count, default=0, metavar="N", help="only the latest so many")
    parser.add_argument("--since", type=parse_since, default=0, metavar="AGE", help="only of the last 10m, 24h")
    parser.add_argument("-f", "--follow", action="store_true", help="go on with those that come")
    add_output(parser, AgentEvent)


async def show(arguments: argparse.Namespace, session: Session) -> None:
    """Print the events of the past, the oldest first; then those that come, if they are wanted."""
    if arguments.node:
        await session.require_nodes(arguments.node)
    if impossible := [name for name in arguments.node if not is_label(name)]:
        raise Unknown("node", impossible[0])
    past: set[AgentEvent] = set()

    async def print_past() -> None:
        events = await _recall(arguments, session, arguments.node or [node.name for node in await session.nodes()])
        past.update(events)
        for event in events[-arguments.last :]:
            _print(arguments.output, event)
        if arguments.follow:
            await note_listening()
        elif not events:
            note("no events")

    if not arguments.follow:
        await print_past()
        return
    async for batch in session.listen(session.bus.subjects.events(), AgentEvents, listening=print_past):
        if arguments.node and batch.node not in arguments.node:
            continue
        if batch.lost:
            note(f"{batch.node}: {batch.lost} events lost")
        known = max((at for at, event in enumerate(batch.events, 1) if event in past), default=0)
        for event in batch.events[known:]:
            if event.node == batch.node:  # none speaks for another
                _print(arguments.output, event)


async def _recall(arguments: argparse.Namespace, session: Session, nodes: list[NodeName]) -> list[AgentEvent]:
    """Return the events that nodes remember, the oldest first; say what is missing.

    Raises:
        Unavailable: No node answers, and nobody waits for one.
    """
    last = min(arguments.last or MOST_RECALLED, MOST_RECALLED // max(len(nodes), 1))
    asked = await session.ask_nodes(nodes, "events", RecallEvents(last, arguments.since), AgentEvents, READ_SECONDS)
    answers = {node: each.events for node, each in asked.items() if isinstance(each, AgentEvents)}
    if silent := name_some(node for node in asked if node not in answers):
        if not answers and not arguments.follow:
            raise Unavailable(silent, "no agent tells its events")
        warn(f"no answer from {silent}: events there are missing")
    if last != arguments.last and last in map(len, answers.values()):
        warn(f"of each node only the latest {last}; --node gives more")
    own = (event for node, events in answers.items() for event in events if event.node == node)
    return sorted(own, key=lambda event: event.time_ns)


def _print(output: Output, event: AgentEvent) -> None:
    if output.is_data:
        output.item(event)
        return
    what = ": ".join(filter(None, (event.subject, event.detail)))
    labels = ",".join(event.labels) if output.form == "wide" else ""
    say(f"{format_time(event.time_ns)}  {event.node}  {event.kind:19}  {what}  {labels}".rstrip())
