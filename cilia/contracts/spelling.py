"""Decides whether one name is a likely misspelling of another."""

from itertools import zip_longest
from typing import Final

MAX_TYPOS: Final = 2
MIN_LENGTHS: Final = (3, 8)
"""Minimum length of a name in which one typo is tolerated, and in which two are."""


def count_typos(wrong: str, right: str) -> int | None:
    """Return the number of typos between two names, ignoring case; None if there are too many.

    A typo is a missing, extra or wrong character, or a swap of two adjacent characters. Parts
    between slashes are compared separately, so that a shared namespace does not make two names
    similar.
    """
    ours, theirs = (name.lower().lstrip("-").split("/") for name in (wrong, right))
    if len(ours) != len(theirs):
        ours, theirs = ["/".join(ours)], ["/".join(theirs)]
    total = 0
    for one, other in zip(ours, theirs, strict=True):
        allowed = sum(max(len(one), len(other)) >= length for length in MIN_LENGTHS)
        typos = next((edits for edits in range(allowed + 1) if _is_within_edits(one, other, edits)), None)
        if typos is None:
            return None
        total += typos
    return total if total <= MAX_TYPOS else None


def _is_within_edits(one: str, other: str, edits: int) -> bool:
    if one == other or not edits or abs(len(one) - len(other)) > edits:
        return one == other
    same = next(index for index, (ours, theirs) in enumerate(zip_longest(one, other)) if ours != theirs)
    one, other = one[same:], other[same:]
    rests = [(one[1:], other), (one, other[1:]), (one[1:], other[1:])]
    if one[:2] == other[1::-1]:
        rests.append((one[2:], other[2:]))
    return any(_is_within_edits(*rest, edits - 1) for rest in rests)
