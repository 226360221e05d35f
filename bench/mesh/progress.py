"""Prints the mesh benchmark's progress, and keeps its partial results if it is interrupted."""

import asyncio
import sys
from collections.abc import Callable, Coroutine, Iterator

from bench.report import Figure


def tell(line: str) -> None:
    """Print a progress line to stderr."""
    print(line, file=sys.stderr, flush=True)


def figures_of(measure: Callable[[list[Figure]], Coroutine[object, object, None]]) -> Iterator[Figure]:
    """Yield the figures that a measurement appends to its list, also if it ends early."""
    figures: list[Figure] = []
    try:
        asyncio.run(measure(figures))
    finally:
        yield from figures
