"""Progress of a run, which may be cut short."""

import asyncio
import sys
from collections.abc import Callable, Coroutine, Iterator

from bench.report import Figure


def tell(line: str) -> None:
    """Say what is being done."""
    print(line, file=sys.stderr, flush=True)


def figures_of(measure: Callable[[list[Figure]], Coroutine[object, object, None]]) -> Iterator[Figure]:
    """Yield the figures that a measurement appends to its list, also if it ends early."""
    figures: list[Figure] = []
    try:
        asyncio.run(measure(figures))
    finally:
        yield from figures
