"""Measures a gateway, beside the same Envoy configured by hand and beside Traefik.

Run ``python -m bench.gateway [--only PART...] [--quick] [--json]``.

It needs ``tools/bootstrap http``, and ``traefik`` or ``micromamba``. The parts are:

- ``requests``: the request rate and the CPU time of a request, against both peers.
- ``changes``: errors during 1,000 changes of routes, backends and certificates.
- ``new_route``: the time until a new route answers among 3,000, against Traefik.
- ``memory``: Envoy's memory with 5,000 routes and Services, against an empty Envoy.
"""

import argparse
import sys
from collections.abc import Iterator, Sequence
from typing import Final

from bench.gateway.changes import measure_changes
from bench.gateway.requests import measure_requests
from bench.gateway.scale import measure_memory, measure_new_route
from bench.gateway.scene import open_scene
from bench.report import Figure, report_until_interrupted

PARTS: Final = {
    "requests": measure_requests,
    "changes": measure_changes,
    "new_route": measure_new_route,
    "memory": measure_memory,  # last, because its routes stay
}


def measure(parts: Sequence[str], *, is_quick: bool) -> Iterator[Figure]:
    """Yield the figures of some parts."""
    with open_scene(is_quick=is_quick) as scene:
        for name, function in PARTS.items():
            if name in parts:
                yield from function(scene)
            if scene.rounds.interrupted:
                raise KeyboardInterrupt


def main() -> int:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS), metavar="PART", help="default: all")
    parser.add_argument("--quick", action="store_true", help="fewer rounds, and a tenth of the changes and routes")
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    arguments = parser.parse_args()
    return report_until_interrupted(measure(arguments.only, is_quick=arguments.quick), as_json=arguments.json)


if __name__ == "__main__":
    sys.exit(main())
