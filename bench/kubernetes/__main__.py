"""Cost of Kubernetes' watcher, to itself and to the API server.

``python -m bench.kubernetes [PART ...] [--quick] [--json]``; docs/kubernetes.md says what each
figure is.
"""

import argparse
import sys
from collections.abc import Callable, Iterator
from typing import Final

from bench.kubernetes.realisation import measure_realisation
from bench.kubernetes.scale import measure_scale
from bench.report import Figure, report_until_interrupted

PARTS: Final[dict[str, Callable[[bool], Iterator[Figure]]]] = {
    "realisation": lambda quick: measure_realisation(20 if quick else 200),
    "scale": lambda quick: measure_scale(10_000, 0) if quick else measure_scale(100_000, 90),
}


def main() -> int:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"{', '.join(PARTS)} (default: all)")
    parser.add_argument("--quick", action="store_true", help="a tenth of the pods, policies and changes")
    parser.add_argument("--json", action="store_true", help="one JSON object a line")
    arguments = parser.parse_args()
    for unknown in set(arguments.parts) - PARTS.keys():
        parser.error(f"no part {unknown!r}; there are: {', '.join(PARTS)}")
    figures = (each for name in arguments.parts or PARTS for each in PARTS[name](arguments.quick))
    return report_until_interrupted(figures, as_json=arguments.json)


if __name__ == "__main__":
    sys.exit(main())
