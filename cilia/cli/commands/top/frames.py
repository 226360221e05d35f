"""Computes the traffic rates of one ``cilia top`` interval, and formats them as a table. No I/O."""

from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import Final

from msgspec import Struct

from cilia.cli.commands.screen.tables import COLUMN_GAP
from cilia.client.formatting import count, format_time, format_volume
from cilia.flows.traffic import Pair, Traffic

GROUPINGS: Final[Mapping[str, Callable[[Pair], set[Pair]]]] = {
    "workload": lambda pair: {(end, "") for end in pair},
    "namespace": lambda pair: {(end.partition("/")[0] if "/" in end else f"({end})", "") for end in pair},
    "pair": lambda pair: {pair},
}
"""Value of ``--by`` -> function that returns the rows to which a pair's traffic is added."""
SORT_ORDERS: Final = ("bytes", "flows", "drops", "name")
NUMBER_WIDTH: Final = 8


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
