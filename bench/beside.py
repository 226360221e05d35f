"""Implements the benchmarks' option ``--beside``, which compares with another git revision.

The BPF programs of both revisions are timed in the same rounds, so that noise affects them equally.
"""

import argparse
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Final

from bench.report import Figure, summarize
from laboratory.programs.former_tree import former_tree
from laboratory.rounds import ratios

Subjects = dict[str, Callable[[], float]]
"""Name -> a function that runs one round and returns the mean time of a packet, in ns."""
FORMER: Final = "former."


def add_beside_flag(parser: argparse.ArgumentParser) -> None:
    """Add ``--beside REVISION`` to a benchmark."""
    parser.add_argument("--beside", metavar="REVISION", help="also run the BPF programs of this git revision")


def tree_of(revision: str | None) -> AbstractContextManager[Path | None]:
    """Build a revision for the duration of a block, if one is given."""
    return former_tree(revision) if revision else nullcontext()


def paired(today: Subjects, former: Subjects) -> Subjects:
    """Merge two sets of subjects, so that each runs directly after its counterpart."""
    merged: Subjects = {}
    for name, measure in today.items():
        merged[name] = measure
        if name in former:
            merged[FORMER + name] = former[name]
    return merged


def former_ratios(prefix: str, samples: Mapping[str, Sequence[float]]) -> Iterator[Figure]:
    """Yield today's time divided by the former time of the same round; below 1 is faster."""
    for name, values in samples.items():
        if FORMER + name in samples:
            yield summarize(f"{prefix}.{name}.former_ratio", "ratio", ratios(values, samples[FORMER + name]))
