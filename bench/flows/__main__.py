"""Benchmarks flow observability: event throughput, overhead on traffic, and history searches."""

import argparse
import sys
from itertools import chain

from bench.flows import history, overhead, pipeline, release
from bench.report import report_until_interrupted

PARTS = {
    "pipeline": pipeline.measure,
    "release": release.measure,
    "overhead": overhead.measure,
    "history": history.measure,
}


def main() -> int:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    parser.add_argument("--quick", action="store_true", help="use fewer rounds, and a tenth of the flow history")
    parser.add_argument("--only", choices=PARTS, help="run only this part")
    arguments = parser.parse_args()
    parts = (measure(arguments.quick) for name, measure in PARTS.items() if arguments.only in (None, name))
    return report_until_interrupted(chain.from_iterable(parts), as_json=arguments.json)


if __name__ == "__main__":
    sys.exit(main())
