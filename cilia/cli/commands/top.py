"""``cilia top``: shows live rates of flows, drops and bytes for each workload."""

import argparse
import itertools
import os
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from cilia.cli.commands.arguments import Parsers, add_output, leaf_command, parse_count
from cilia.cli.commands.observe.pods import require_pods
from cilia.cli.commands.output import warn
from cilia.cli.commands.screen.tables import COLUMN_GAP
from cilia.cli.commands.screen.terminal import clear_screen, show
from cilia.cli.commands.session import try_lookup, with_session
from cilia.client.flows.filters import RECORDS_SECONDS, add_filter_options, wanted_flows
from cilia.client.formatting import count, format_time, format_volume
from cilia.client.session import Session
from cilia.contracts.flow_events import FlowFilter, FlowKind
from cilia.flows.relay.live import Backlog, observe
from cilia.flows.traffic import Pair, Traffic, TrafficCounter
from cilia.runtime.text.lists import join_few

MAX_FLOW_RATE: Final = 10_000
"""Maximum number of flows per second from each node."""
LAG_SECONDS: Final = 0.75
"""Offset after the full second at which an interval ends. Agents send records on the second."""
GROUPINGS: Final[Mapping[str, Callable[[Pair], set[Pair]]]] = {
    "workload": lambda pair: {(end, "") for end in pair},
    "namespace": lambda pair: {(end.partition("/")[0] if "/" in end else f"({end})", "") for end in pair},
    "pair": lambda pair: {pair},
}
"""Value of ``--by`` -> function that returns the rows to which a pair's traffic is added."""
SORT_ORDERS: Final = ("bytes", "flows", "drops", "name")
NUMBER_WIDTH: Final = 8


# Computes the traffic rates of one ``cilia top`` interval, and formats them as a table.


class TrafficRate(Struct, frozen=True):
    """Per-second traffic from or to a workload or namespace; only towards ``peer`` if that is
    set.
    """

    name: str
    peer: str
    flows: float
    drops: float
    bytes: float


class TrafficFrame(Struct, frozen=True):
    """Rates of an interval; they are too low if events or records were ``missed``."""

    time_ns: int
    seconds: float
    missed: int
    total: TrafficRate
    rows: list[TrafficRate]


def rates_of(
    pairs: Mapping[Pair, Traffic], seconds: float, *, by: str, order: str
) -> tuple[TrafficRate, list[TrafficRate]]:
    """Return the rates of all traffic, and those of each row."""

    def rate(names: Pair, traffic: Traffic) -> TrafficRate:
        return TrafficRate(*names, traffic.flows / seconds, traffic.drops / seconds, traffic.bytes / seconds)

    total, groups = Traffic(), defaultdict[Pair, Traffic](Traffic)
    for pair, traffic in pairs.items():
        total.add(traffic)
        for group in GROUPINGS[by](pair):
            groups[group].add(traffic)
    rows = [rate(names, groups[names]) for names in sorted(groups)]
    if order != "name":
        rows.sort(key=lambda row: (getattr(row, order), row.drops, row.flows), reverse=True)
    return rate(("", ""), total), rows


def lay_out_frame(frame: TrafficFrame, by: str, size: tuple[int, int] | None) -> tuple[str, str, list[str]]:
    """Return the summary, the heading and the other lines. ``size`` is (columns, lines) to fit."""
    summary = "{}  {} flows/s  {} drops/s  {}/s".format(format_time(frame.time_ns), *_format_rates(frame.total))
    notes = [f"warning: rates are understated, {count(frame.missed, 'event')} missed"] if frame.missed else []
    rows = frame.rows
    if size and len(rows) > (max_rows := max(size[1] - 3 - len(notes), 1)):  # the cursor has a line too
        rows, notes = rows[: max_rows - 1], [f"and {len(rows) - max_rows + 1:,} more", *notes]
    titles = ("SOURCE", "DESTINATION") if by == "pair" else (by.upper(),)
    names = [titles, *((row.name, row.peer)[: len(titles)] for row in rows)]
    numbers = [("FLOWS/S", "DROPS/S", "BYTES/S"), *map(_format_rates, rows)]
    widths = [max(map(len, column)) for column in zip(*names, strict=True)]
    while size and sum(widths) + len(COLUMN_GAP) * (len(widths) + 2) + 3 * NUMBER_WIDTH > size[0] and max(widths) > 1:
        widths[widths.index(max(widths))] -= 1
    heading, *lines = (
        COLUMN_GAP.join((*map(_fit_width, left, widths), *(number.rjust(NUMBER_WIDTH) for number in right)))
        for left, right in zip(names, numbers, strict=True)
    )
    cut = slice(size[0] if size else None)
    return summary[cut], heading[cut], [line[cut] for line in (*(lines if frame.rows else ["no traffic"]), *notes)]


def _format_rates(rate: TrafficRate) -> tuple[str, str, str]:
    return f"{rate.flows:.1f}", f"{rate.drops:.1f}", format_volume(rate.bytes)


def _fit_width(name: str, width: int) -> str:
    """Pad a name to a width, or shorten it in the middle."""
    if len(name) <= width:
        return name.ljust(width)
    return f"{name[: (width - 1) // 2]}~{name[len(name) - width // 2 :]}"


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
