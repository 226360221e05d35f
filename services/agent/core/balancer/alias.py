"""Builds lookup tables for choosing a Service's backend at random, in proportion to its weight.

The tables use the alias method (Vose, 1991), which needs two uniform random numbers per choice.
"""

from collections.abc import Sequence
from typing import Final

RANDOM_RANGE: Final = 1 << 16


def alias_columns(weights: Sequence[int]) -> list[tuple[int, int]]:
    """Build the alias table for positive weights.

    Each column has the number of draws, out of DRAWS, that go to its alias, and the alias's index.
    """
    columns = [(0, 0)] * len(weights)
    if len(set(weights)) == 1:
        return columns
    total = sum(weights)
    heights = [weight * len(weights) for weight in weights]
    short = [index for index, height in enumerate(heights) if height < total]
    tall = [index for index, height in enumerate(heights) if height > total]
    while short:
        index, alias = short.pop(), tall.pop()
        missing = total - heights[index]
        columns[index] = (missing * RANDOM_RANGE // total, alias)
        heights[alias] -= missing
        if heights[alias] != total:
            (short if heights[alias] < total else tall).append(alias)
    return columns
