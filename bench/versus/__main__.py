"""Compares Cilia with a real Cilium. A ratio above 1 means that Cilia is ahead.

It needs root and ``tools/bootstrap dns``. docs/performance/cilium.md describes the method.
"""

import argparse
import sys
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from bench.report import Figure, report_until_interrupted, summarize
from bench.versus.changes import measure_pods, measure_policy, measure_restart
from bench.versus.cilia_side import run_cilia
from bench.versus.cilium_side import run_cilium
from bench.versus.footprint import measure_idle
from bench.versus.packets import measure_lookups, measure_traffic
from bench.versus.rows import Comparison
from bench.versus.scene import Scene
from cilia.runtime.errors import Failure
from laboratory.cilium.node import check_directory

PARTS: Final = {
    "idle": measure_idle,
    "pods": measure_pods,
    "policy": measure_policy,
    "restart": measure_restart,
    "dns": measure_lookups,
    "traffic": measure_traffic,
}
"""In running order. Traffic is last, because the agents clean up its connections for minutes."""
MANY_PODS: Final = 20
MANY_PODS_QUICK: Final = 4


def measure(programs: Path, parts: Collection[str], *, is_quick: bool) -> Iterator[Figure]:
    """Start both sides, and yield the figures of the named parts."""
    print("starting Cilium and Cilia", file=sys.stderr, flush=True)
    many = MANY_PODS_QUICK if is_quick else MANY_PODS
    with run_cilium(programs) as theirs, run_cilia() as ours:
        comparison = Comparison([Scene(ours, many), Scene(theirs, many)], is_quick)
        yield replace(summarize("versus.many.pods", "pods", [many]), note=f"{ours.describe()}; {theirs.describe()}")
        for scene in comparison.scenes:
            scene.check()
        for name, part in PARTS.items():
            if name in parts:
                yield from part(comparison)
        for scene in comparison.scenes:
            scene.check()


def main() -> int:
    """Measure and print."""
    parser = argparse.ArgumentParser(prog="python -m bench.versus", description=__doc__)
    parser.add_argument("--cilium", type=Path, required=True, metavar="DIR", help="directory of Cilium's programs")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS, metavar="PART", help=", ".join(PARTS))
    parser.add_argument("--quick", action="store_true", help="use fewer pods and rounds, for a rough result")
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    arguments = parser.parse_args()
    try:
        check_directory(arguments.cilium)
        figures = measure(arguments.cilium, arguments.only, is_quick=arguments.quick)
        return report_until_interrupted(figures, as_json=arguments.json)
    except Failure as error:
        print(f"bench.versus: {error}", file=sys.stderr)
        return 1


if __name__ == "__main__":
    sys.exit(main())
