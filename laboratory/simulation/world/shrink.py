"""Reduces a failing simulation scenario to the steps that are needed for the failure.

It first tries to remove half of the steps, then smaller groups, and finally single steps.
"""

from collections.abc import Callable, Sequence
from typing import TypeVar

T = TypeVar("T")


def shrink(lines: Sequence[T], fails: Callable[[Sequence[T]], bool], max_tries: int) -> list[T]:
    """Return a subsequence of ``lines`` that still fails.

    No single line can be removed from the result, unless the limit on attempts was reached.

    Args:
        fails: Returns True if a subsequence reproduces the failure.
    """
    kept, size, tries = list(lines), max(len(lines) // 2, 1), 0
    while kept:
        at, before = 0, len(kept)
        while at < len(kept):
            if tries == max_tries:
                return kept
            tries += 1
            fewer = kept[:at] + kept[at + size :]
            if fails(fewer):
                kept = fewer
            else:
                at += size
        if size == 1 and len(kept) == before:
            break
        size = max(size // 2, 1)
    return kept
