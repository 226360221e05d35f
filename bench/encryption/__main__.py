"""Measures the cost of WireGuard encryption. See docs/performance/results.md for the method.

``python -m bench.encryption [PART...] [--quick] [--json]``
"""

import argparse
import sys
from collections.abc import Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from bench.encryption.peers import PEERS, measure_peers
from bench.encryption.programs import measure_programs
from bench.encryption.start import measure_start
from bench.encryption.traffic import measure_traffic
from bench.report import Figure, report_until_interrupted
from cilia.cli.localcluster.encryption import CannotEncrypt, require_wireguard, wireguard_environment
from laboratory.rounds import Rounds

PARTS: Final = ("programs", "traffic", "start", "peers")


def measure(parts: Sequence[str], *, is_quick: bool) -> Iterator[Figure]:
    """Yield the figures of some parts, each with a note that names its WireGuard."""
    program, turns = wireguard_environment().get("CILIA_WIREGUARD_GO", ""), Rounds()
    peers = PEERS // 10 if is_quick else PEERS
    figures = {
        "programs": measure_programs(turns, 50 if is_quick else 1000),
        "traffic": measure_traffic(program, turns, 4 if is_quick else 40),
        "start": measure_start(peers, turns, 1 if is_quick else 4),
        "peers": measure_peers(program, peers),
    }
    for part in parts:
        note = "no WireGuard" if part == "programs" else "wireguard-go" if program else "kernel WireGuard"
        note += f", {peers} peers" if part in ("start", "peers") else ""
        yield from (replace(figure, note=note) for figure in figures[part])


def main() -> int:
    """Measure and print."""
    parser = argparse.ArgumentParser(description="Measure the cost of WireGuard encryption.")
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"any of {', '.join(PARTS)} (default: all)")
    parser.add_argument("--quick", action="store_true", help="use fewer rounds, and a tenth of the peers")
    parser.add_argument("--json", action="store_true", help="print one JSON object per line")
    arguments = parser.parse_args()
    if unknown := sorted(set(arguments.parts) - set(PARTS)):
        parser.error(f"unknown part {unknown[0]!r}; choose from {', '.join(PARTS)}")
    try:
        require_wireguard("bench")
    except CannotEncrypt as error:
        parser.exit(1, f"{error}\n")
    return report_until_interrupted(measure(arguments.parts or PARTS, is_quick=arguments.quick), as_json=arguments.json)


if __name__ == "__main__":
    sys.exit(main())
