"""Runs ``cilia top``: counts verdicts, drops and connection records, and refreshes the screen."""

import argparse
import itertools
import os
import sys
import time
from typing import Final

from msgspec.structs import replace

from cilia.cli.commands.arguments import Parsers, add_output, leaf_command, parse_count
from cilia.cli.commands.observe.pods import require_pods
from cilia.cli.commands.output import warn
from cilia.cli.commands.screen.terminal import clear_screen, show
from cilia.cli.commands.session import try_lookup, with_session
from cilia.cli.commands.top.frames import GROUPINGS, SORT_ORDERS, TrafficFrame, lay_out_frame, rates_of
from cilia.client.flows.filters import RECORDS_SECONDS, add_filter_options, wanted_flows
from cilia.client.formatting import join_few
from cilia.client.session import Session
from cilia.contracts.flow_events import FlowFilter, FlowKind
from cilia.flows.relay.live import Backlog, observe
from cilia.flows.traffic import TrafficCounter

MAX_FLOW_RATE: Final = 10_000
"""Maximum number of flows per second from each node."""
LAG_SECONDS: Final = 0.75
"""Offset after the full second at which an interval ends. Agents send records on the second."""


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    parser = leaf_command(
        commands,
        "top",
        with_session(top),
        "  cilia top\n  cilia top --by pair --sort drops -n shop\n  cilia top --interval 10 --count 1 -o json\n",
    )
    parser.add_argument("--by", choices=[*GROUPINGS], default="workload", help="how to group rows (default workload)")
    parser.add_argument("--sort", choices=SORT_ORDERS, default="bytes", help="sort order (default bytes)")
    parser.add_argument(
        "--interval", type=parse_count, default=2, metavar="SECONDS", help="refresh interval (default 2)"
    )
    parser.add_argument("--count", type=parse_count, metavar="N", help="exit after N refreshes")
    parser.set_defaults(until=0)
    add_filter_options(parser)
    add_output(parser, TrafficFrame)


async def top(arguments: argparse.Namespace, session: Session) -> None:
    """Print the rates of each interval, until interrupted or ``--count`` is reached."""
    wanted = wanted_flows(arguments, session.cluster)
    if wanted.nodes:
        await session.require_nodes(wanted.nodes)
    await require_pods(session, arguments.terms)
    stale = await try_lookup("stale nodes", session.stale_nodes())
    silent = join_few(node for node in stale or () if not wanted.nodes or node in wanted.nodes)
    directions = {term.text for term in arguments.terms if term.subject == "traffic-direction"}
    tally = TrafficCounter(is_one_sided=1 in (len(set(wanted.nodes)), len(directions)))
    excluded = (*wanted.excluded, FlowFilter(kinds=(FlowKind.TRACE,)))
    wanted = replace(wanted, excluded=excluded, records_seconds=RECORDS_SECONDS, rate=MAX_FLOW_RATE)
    async with observe(session.bus, wanted) as backlog:
        await _collect_traffic(
            backlog, TrafficCounter(), 1 + LAG_SECONDS - time.time() % 1
        )  # discards the first partial second
        session.reporter.listening()
        began = time.monotonic()
        for _ in itertools.islice(itertools.count(), arguments.count):
            late = (time.time() - LAG_SECONDS + 0.5) % 1 - 0.5
            missed, busy = await _collect_traffic(backlog, tally, arguments.interval - late)
            seconds, began = max(round(time.monotonic() - began), 1), time.monotonic()
            rates = rates_of(tally.take(), seconds, by=arguments.by, order=arguments.sort)
            _print_frame(arguments, TrafficFrame(time.time_ns(), seconds, missed, *rates))
            if not session.bus.connected:
                warn("lost the connection to the bus (NATS): the rates shown are not valid")
            elif busy:
                warn(f"no flows from {join_few(sorted(busy))}: too many clients are already watching the agent")
            elif silent:
                warn(
                    "traffic may be missing from nodes that were not sending heartbeats when this "
                    f"command started: {silent}"
                )


async def _collect_traffic(backlog: Backlog, tally: TrafficCounter, seconds: float) -> tuple[int, set[str]]:
    """Count flows for ``seconds``. Return the number missed, and the nodes that refused the
    stream.
    """
    missed, busy, end = 0, set[str](), time.monotonic() + seconds
    while (left := end - time.monotonic()) > 0:
        if (batch := await backlog.get(left)) is not None:
            tally.add(batch.flows)
            missed += batch.lost + batch.limited + batch.skipped
            if batch.is_refused:
                busy.add(batch.node)
    return missed, busy


def _print_frame(arguments: argparse.Namespace, frame: TrafficFrame) -> None:
    if arguments.output.is_data:
        arguments.output.item(frame)
        return
    size = None
    if arguments.output.form != "wide" and clear_screen(sys.stdout):
        columns, lines = os.get_terminal_size(sys.stdout.fileno())
        size = (columns or 80, (lines or 24) - 1)  # leaves a line for a warning
    summary, heading, rest = lay_out_frame(frame, arguments.by, size)
    show(summary, sys.stdout)
    show(heading, sys.stdout, bold=True)
    show("\n".join(rest) + ("" if size else "\n"), sys.stdout)
