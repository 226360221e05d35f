"""Parses ``[PART ...] [--quick] [--json]`` for benchmarks whose parts can run separately."""

import argparse
from collections.abc import Callable, Iterator, Mapping

from bench.report import Figure, report_until_interrupted

Parts = Mapping[str, Callable[[bool], Iterator[Figure]]]
"""The measurement of each part, by name. Its argument is True for ``--quick``."""


def measure_parts(description: str, parts: Parts, *, quick: str) -> int:
    """Measure and print the parts that the command line names; return the exit code.

    Args:
        description: Text whose first line is for the help.
        quick: Meaning of ``--quick``.
    """
    parser = argparse.ArgumentParser(description=description.partition("\n")[0])
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"{', '.join(parts)} (default: all)")
    parser.add_argument("--quick", action="store_true", help=quick)
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    arguments = parser.parse_args()
    for unknown in set(arguments.parts) - parts.keys():
        parser.error(f"no part {unknown!r}; there are: {', '.join(parts)}")
    figures = (each for name in arguments.parts or parts for each in parts[name](arguments.quick))
    return report_until_interrupted(figures, as_json=arguments.json)
