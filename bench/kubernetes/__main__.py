"""Measures the kubernetes component's latency and memory, and its load on the API server.

Run ``python -m bench.kubernetes [PART ...] [--quick] [--json]``. docs/performance/results.md
describes the figures.
"""

import sys
from typing import Final

from bench.kubernetes.realisation import measure_realisation
from bench.kubernetes.scale import measure_scale
from bench.parts import Parts, measure_parts

PARTS: Final[Parts] = {
    "realisation": lambda quick: measure_realisation(20 if quick else 200),
    "scale": lambda quick: measure_scale(10_000, 0) if quick else measure_scale(100_000, 90),
}

if __name__ == "__main__":
    sys.exit(measure_parts(__doc__, PARTS, quick="use a tenth of the pods, policies and changes"))
