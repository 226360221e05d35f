"""Measures the cost of HTTP policy rules.

Run ``python -m bench.http [--only PART...] [--beside REVISION] [--json]``.

It needs ``tools/bootstrap http`` and takes about three minutes. The parts are:

- ``memory``: Envoy's memory with 1,000 paused downloads, against its idle memory.
- ``requests``: the request rate, against the same Envoy configured by hand.
- ``changes``: the time until a changed HTTP rule is enforced, against a changed port.
- ``peers``: messages to Envoy while pods come and go.
- ``processes``: processes that HTTP rules start on a node that has none of them.
- ``packets``: the time of packets that are not proxied, against a revision without HTTP rules.
"""

import argparse
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from typing import Final

from bench.beside import add_beside_flag, former_ratios, paired
from bench.http.control import measure_changes, measure_peers, measure_processes
from bench.http.memory import measure_memory
from bench.http.requests import measure_requests
from bench.http.scene import open_scene
from bench.programs import subjects
from bench.report import Figure, report_until_interrupted
from laboratory.programs.former_tree import former_tree
from laboratory.rounds import Rounds
from tools.tree import ROOT

BEFORE_HTTP: Final = "961cfde3"
ON_CLUSTER: Final = {
    "memory": measure_memory,  # first, while Envoy's idle memory is lowest
    "requests": measure_requests,
    "changes": measure_changes,
    "peers": measure_peers,
    "processes": measure_processes,
}
PARTS: Final = (*ON_CLUSTER, "packets")
PACKETS: Final = ("forward", "reply", "new", "drop_new")
"""Kinds of packets, as in :mod:`bench.datapath`."""


def measure_packets(revision: str) -> Iterator[Figure]:
    """Yield the time in the BPF programs, relative to those of a revision."""
    with former_tree(revision) as tree, ExitStack() as stack:
        today, former = subjects(ROOT, stack)[1], subjects(tree, stack)[1]
        samples = Rounds().take("packets", paired({name: today[name] for name in PACKETS}, former), 101)
    yield from former_ratios("http.unproxied", samples)


def measure(parts: Sequence[str], revision: str) -> Iterator[Figure]:
    """Yield the figures of some parts."""
    if chosen := [function for name, function in ON_CLUSTER.items() if name in parts]:
        with open_scene() as scene:
            for function in chosen:
                yield from function(scene)
    if "packets" in parts:
        yield from measure_packets(revision)


def main() -> int:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS, metavar="PART", help="default: all")
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    add_beside_flag(parser)
    arguments = parser.parse_args()
    return report_until_interrupted(measure(arguments.only, arguments.beside or BEFORE_HTTP), as_json=arguments.json)


if __name__ == "__main__":
    sys.exit(main())
