"""Formats the demo's terminal output: colours, tables and the summary of measurements."""

import os
import re
import sys
from collections.abc import Iterable, Sequence
from enum import StrEnum
from itertools import zip_longest

Results = dict[str, str]
"""Description of a measurement -> its result, as text with a unit."""

_ANSI_CODES = re.compile(r"\x1b\[[0-9;]*m")


class Style(StrEnum):
    """Style of a text, by its ANSI code."""

    BOLD = "1"
    DIM = "2"
    RED = "31"
    GREEN = "32"
    TITLE = "1;36"


def styled(style: Style, text: str) -> str:
    """Add ANSI codes to a text, unless stdout is not a terminal or ``$NO_COLOR`` is set."""
    if not sys.stdout.isatty() or os.environ.get("NO_COLOR"):
        return text
    return f"\x1b[{style}m{text}\x1b[0m"


def align(rows: Iterable[Sequence[str]]) -> str:
    """Format rows as aligned columns. ANSI codes do not count towards the width."""
    table = [list(row) for row in rows]
    widths = [max(map(_visible_width, column)) for column in zip_longest(*table, fillvalue="")]
    lines = ("  ".join(_pad(text, width) for text, width in zip(row, widths, strict=False)) for row in table)
    return "\n".join(line.rstrip() for line in lines)


def _visible_width(text: str) -> int:
    return len(_ANSI_CODES.sub("", text))


def _pad(text: str, width: int) -> str:
    return text + " " * (width - _visible_width(text))


def say(text: str = "") -> None:
    """Print a text, and flush stdout."""
    print(text, flush=True)


def print_title(text: str) -> None:
    """Print the title of a step."""
    say(styled(Style.TITLE, text))


def print_results(figures: Results) -> None:
    """Print the summary of measurements."""
    print_title("Measured in this run")
    say(align((name, styled(Style.BOLD, figure)) for name, figure in figures.items()) + "\n")
