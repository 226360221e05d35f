"""Defines the limits on code metrics, such as function length, and reports violations."""

from collections.abc import Iterable, Iterator
from typing import Final

from tools.figures.copies import LONGEST
from tools.figures.figures import Figures
from tools.figures.prose import COLUMNS
from tools.figures.sizes import percentile

MEDIAN_FILE: Final = 120
"""Maximum median file length in lines, about two screens."""
LARGE_FILE: Final = 350
"""Maximum 95th percentile of file length in lines, which allows a few long files."""
LARGE_SHARE: Final = 0.95
MAX_FUNCTION_LINES: Final = 60
"""Lines of the longest function: one screen."""


def faults(figures: Figures) -> Iterator[str]:
    """Yield a message for each violation, with its location if it has one."""
    yield from _sizes("files", figures.files.values())
    yield from _sizes("test files", figures.test_files.values())
    for each in figures.functions:
        if each.lines > MAX_FUNCTION_LINES:
            yield f"{each.path}:{each.line}: {each.name} has {each.lines} lines, more than {MAX_FUNCTION_LINES}"
    for copy in figures.copies:
        places = f"{copy.first}:{copy.first_line}: and {copy.second}:{copy.second_line}"
        yield f"{places} share {copy.lines} lines of code, more than {LONGEST}"
    for place in figures.wide:
        yield f"{place.path}:{place.line}: prose beyond column {COLUMNS}"
    for place in figures.wrong_steps:
        yield f"{place.path}:{place.line}: {place.text}"
    for cycle in figures.cycles:
        yield f"modules import each other: {', '.join(cycle)}"


def _sizes(name: str, lines: Iterable[int]) -> Iterator[str]:
    values = list(lines)
    for share, most in ((0.5, MEDIAN_FILE), (LARGE_SHARE, LARGE_FILE)):
        if (found := percentile(values, share)) > most:
            yield f"{share:.0%} of the {name} have up to {found} lines, more than {most}"
