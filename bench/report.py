"""Prints benchmark results as a table, or as one JSON object per line with ``--json``."""

import signal
import sys
from collections.abc import Iterable, Sequence
from statistics import median
from typing import Final

import msgspec
from msgspec import Struct

WIDTH: Final = 56
"""Width of the name column."""


class Figure(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One measured figure.

    The unit also stands last in the name, as in ``table.delta.500_agents.ms``.
    """

    name: str
    value: float
    """Median, unless the name says otherwise."""
    unit: str
    low: float
    high: float
    """Minimum and maximum of the samples."""
    n: int
    """Number of samples."""
    note: str = ""
    """A condition of the measurement that the name does not show."""


def summarize(name: str, unit: str, samples: Sequence[float]) -> Figure:
    """Return the median, minimum and maximum of some samples."""
    return Figure(name=name, value=median(samples), unit=unit, low=min(samples), high=max(samples), n=len(samples))


def report(figures: Iterable[Figure], *, as_json: bool = "--json" in sys.argv) -> None:
    """Print each figure as soon as it is measured."""
    for each in figures:
        if as_json:
            print(msgspec.json.encode(each).decode(), flush=True)
            continue
        spread = f"{each.low:,.2f} .. {each.high:,.2f}"
        line = f"{each.name:<{WIDTH}}  {each.value:>14,.2f} {each.unit:<10} {spread:<28} n={each.n}"
        print(f"{line}  {each.note}".rstrip(), flush=True)


def report_until_interrupted(figures: Iterable[Figure], *, as_json: bool) -> int:
    """Print figures as they are measured, until done, Ctrl-C or SIGTERM. Return the exit code."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        report(figures, as_json=as_json)
    except KeyboardInterrupt:
        print("interrupted; the figures so far are above", file=sys.stderr)
        return 128 + signal.SIGINT
    return 0
