"""Compares Cilia's Service load balancing with kube-proxy's nftables and iptables rules.

Run ``python -m bench.services [PART ...] [--quick] [--json]``. docs/performance/services.md
describes the figures.
"""

import argparse
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from bench.beside import add_beside_flag, tree_of
from bench.report import Figure, report_until_interrupted
from bench.services.connections import measure_connections
from bench.services.failover import measure_failover
from bench.services.packets import measure_packets
from bench.services.programming import measure_programming
from bench.services.scale import measure_scale
from bench.services.traffic import measure_traffic
from laboratory.rounds import Rounds


class Extent(NamedTuple):
    """Size of a run."""

    rounds: int
    traffic_counts: tuple[int, ...]
    services: int
    idle_seconds: float
    former: Path | None = None
    """Source tree of the revision whose BPF programs are measured too."""


WHOLE: Final = Extent(7, (10, 1000, 10_000), 20_000, 15)
QUICK: Final = Extent(3, (1000,), 2000, 2)
PARTS: Final[dict[str, Callable[[Rounds, Extent], Iterator[Figure]]]] = {
    "packets": lambda turns, extent: measure_packets(
        turns, 6 * extent.rounds, extent.traffic_counts[-1], extent.former
    ),
    "programming": lambda turns, extent: measure_programming(turns, extent.rounds),
    "traffic": lambda turns, extent: measure_traffic(turns, extent.rounds, extent.traffic_counts),
    "connections": lambda turns, extent: measure_connections(turns, 4 * extent.rounds, extent.former),
    "failover": lambda *_: measure_failover(),
    "scale": lambda _, extent: measure_scale(extent.services, extent.idle_seconds),
}


def main() -> int:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"{', '.join(PARTS)} (default: all)")
    parser.add_argument(
        "--quick", action="store_true", help="use a tenth of the Services and fewer rounds; skip failover"
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    add_beside_flag(parser)
    arguments = parser.parse_args()
    for unknown in set(arguments.parts) - PARTS.keys():
        parser.error(f"no part {unknown!r}; there are: {', '.join(PARTS)}")
    turns, extent = Rounds(), QUICK if arguments.quick else WHOLE
    usual = [name for name in PARTS if not (arguments.quick and name == "failover")]
    with tree_of(arguments.beside) as former:
        extent = extent._replace(former=former)
        parts = (PARTS[name](turns, extent) for name in arguments.parts or usual if not turns.interrupted)
        return report_until_interrupted((each for part in parts for each in part), as_json=arguments.json)


if __name__ == "__main__":
    sys.exit(main())
