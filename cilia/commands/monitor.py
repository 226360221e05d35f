"""``cilia monitor``: flow events of the nodes' kernels, chosen by the nodes: as they happen, and
the latest that they remember.
"""

import argparse
import asyncio
from typing import Final

from msgspec.structs import replace

from cilia.commands.arguments import Nouns, add_output, sole_command
from cilia.commands.observe.filters import add_filters, wanted_flows
from cilia.commands.observe.pods import require_pods
from cilia.commands.observe.printer import FlowPrinter
from cilia.commands.output import format_time, name_some, note, note_if_slow, warn
from cilia.commands.session import READ_SECONDS, Session, if_known, note_listening, with_session
from cilia.contracts.flow_events import Flow, FlowBatch, ObserveFlows, RecalledFlows, RecallFlows
from cilia.contracts.ids import NodeName
from cilia.errors import Refused, Unavailable

MOST_RECALLED: Final = 100_000
"""Flows that are asked of all nodes together."""


def add_parser(nouns: Nouns) -> None:
    """Add the noun."""
    parser = sole_command(
        nouns,
        "monitor",
        with_session(show),
        "  cilia monitor --verdict DROPPED\n  cilia monitor --last 20 -n shop --not --reply\n"
        "  cilia monitor --since 5m --follow --to-pod shop/db --port 5432 -o jsonpb\n\n"
        "Without --last, --since and --until it follows.\n",
    )
    add_filters(parser)
    add_output(parser, Flow, "compact", "jsonpb", default="compact")


async def show(arguments: argparse.Namespace, session: Session) -> int:
    """Print flows of the past, and those that come until told to stop."""
    wanted, printer = wanted_flows(arguments), FlowPrinter(arguments, session)
    if wanted.nodes:
        await session.require_nodes(wanted.nodes)
    looks_back = arguments.last or arguments.since or arguments.until
    recalled: set[Flow] = set()

    async def print_past() -> None:
        for flow in await _recall(arguments, session, wanted):
            recalled.add(flow)
            printer.print(flow)

    async def begin() -> None:
        if looks_back:
            await print_past()
        await note_listening()
        stale = await if_known("which nodes are silent", session.stale_nodes())
        if silent := [node for node in stale or () if not wanted.nodes or node in wanted.nodes]:
            warn(f"nothing is shown of {name_some(silent)}: no agent is heard there")

    async def follow() -> None:
        async for batch in session.observe(wanted, begin):
            _note_losses(batch)
            for flow in batch.flows:
                if flow not in recalled:
                    printer.print(flow)

    if arguments.follow or not looks_back:
        await require_pods(session, arguments.terms)
        return await printer.run(follow())
    code = await printer.run(print_past())
    if not printer.printed:
        await require_pods(session, arguments.terms)  # only now: one that is gone may have flows
        note("no flows")
    return code


def _note_losses(batch: FlowBatch) -> None:
    if batch.lost:
        note(f"{batch.node}: {batch.lost} events lost")
    if batch.limited:
        note(f"{batch.node}: {batch.limited} events above the limit of their pod or node")
    if batch.skipped:
        note(f"{batch.node}: {batch.skipped} flows more than can be shown")


async def _recall(arguments: argparse.Namespace, session: Session, wanted: ObserveFlows) -> list[Flow]:
    """Return the flows that the nodes remember, the oldest first; say what is missing.

    Raises:
        Unavailable: No node answers.
    """
    nodes = wanted.nodes or [node.name for node in await session.nodes()]
    last = min(arguments.last or MOST_RECALLED, MOST_RECALLED // max(len(nodes), 1))
    request = RecallFlows(wanted, last, arguments.since, arguments.until)
    with note_if_slow("waiting for the agents"):
        asked = await asyncio.gather(*(_recall_of(session, node, request) for node in nodes))
    answers = {node: answer for node, answer in zip(nodes, asked, strict=True) if answer is not None}
    if silent := name_some(node for node in nodes if node not in answers):
        if not answers:
            raise Unavailable(silent, "no agent tells its flows")
        warn(f"no answer from {silent}: flows there are missing")
    if last != arguments.last and any(answer.next for answer in answers.values()):
        warn(f"of each node only the latest {last}; --node gives more")
    if short := {node: each.since_ns for node, each in answers.items() if 0 < arguments.since < each.since_ns}:
        warn(f"flows of {name_some(short)} before {format_time(max(short.values()))} are only in 'cilia flows'")
    flows = sorted((flow for answer in answers.values() for flow in answer.flows), key=lambda flow: flow.time_ns)
    return flows[-(arguments.last or 0) :]


async def _recall_of(session: Session, node: NodeName, request: RecallFlows) -> RecalledFlows | None:
    flows: list[Flow] = []
    while True:
        try:
            page = await session.ask_node(node, "flows", request, RecalledFlows, READ_SECONDS)
        except (Refused, Unavailable):
            return None
        flows += (replace(flow, node=node) for flow in page.flows)  # none speaks for another
        request = replace(request, last=request.last - len(page.flows), before=page.next)
        if not (page.next and page.flows and request.last > 0):
            return replace(page, flows=tuple(flows))
