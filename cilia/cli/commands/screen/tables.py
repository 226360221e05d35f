"""Fits tables to the terminal's width, by omitting optional columns and wrapping cells. No I/O."""

import re
from collections.abc import Sequence
from itertools import zip_longest
from typing import Final

COLUMN_GAP: Final = "  "
_WORD: Final = re.compile(r"[^\s,]+,?\s*|[\s,]+")
"""A part of a cell that stays on one line. Lists are wrapped at their commas."""


def lay_out(
    columns: Sequence[str], rows: Sequence[Sequence[object]], width: int | None, extra: Sequence[str] = ()
) -> list[str]:
    """Return the heading and then each row, which may take several lines.

    Args:
        width: Maximum width; None for no limit.
        extra: Columns to show only if they fit, most important first.
    """
    cells = [[column.upper() for column in columns], *([str(cell) for cell in row] for row in rows)]
    widths = [max(map(len, column)) for column in zip(*cells, strict=True)]
    if width is not None:
        shown = [at for at, column in enumerate(columns) if column not in extra]
        for more in map(columns.index, extra):
            if _total_width([widths[at] for at in (*shown, more)]) <= width:
                shown = sorted((*shown, more))
        cells = [[row[at] for at in shown] for row in cells]
        widths = _shrink_columns(cells, [widths[at] for at in shown], width)
    return [format_row(row, widths) for row in cells]


def format_row(cells: Sequence[str], widths: Sequence[int]) -> str:
    """Return a row whose cells are wrapped to the widths of their columns."""
    lines = zip_longest(*map(_wrap_cell, cells, widths), fillvalue="")
    return "\n".join(COLUMN_GAP.join(map(str.ljust, line, widths)).rstrip() for line in lines)


def _total_width(widths: Sequence[int]) -> int:
    return sum(widths) + len(COLUMN_GAP) * (len(widths) - 1)


def _shrink_columns(cells: Sequence[Sequence[str]], widths: list[int], max_width: int) -> list[int]:
    """Shrink the widest columns until the table fits. Words are split only as a last resort."""
    if _total_width(widths) <= max_width:
        return widths
    words = [max(len(word.rstrip()) for word in _WORD.findall(" ".join(column))) for column in zip(*cells, strict=True)]
    for min_widths in (words, [1] * len(widths)):
        while _total_width(widths) > max_width and (
            yielding := [at for at, each in enumerate(min_widths) if widths[at] > each]
        ):
            widths[max(yielding, key=widths.__getitem__)] -= 1
    return widths


def _wrap_cell(cell: str, width: int) -> list[str]:
    if len(cell) <= width:
        return [cell]
    lines = [""]
    for word in _WORD.findall(cell):
        if lines[-1] and len(lines[-1] + word.rstrip()) > width:
            lines.append("")
        lines[-1] += word
    return [line[at : at + width] for line in map(str.rstrip, lines) for at in range(0, len(line), width)]
