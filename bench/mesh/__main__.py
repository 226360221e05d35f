"""Benchmarks a cluster mesh: propagation delay, load on components and agents, and the data path.

Run ``python -m bench.mesh [PART ...] [--quick] [--json]``. docs/performance/mesh.md describes the
figures.
"""

import sys
from functools import partial
from typing import Final

from bench.mesh.changes import measure_changes
from bench.mesh.datapath import measure_datapath
from bench.mesh.progress import figures_of
from bench.mesh.scale import Plan, measure_scale
from bench.parts import Parts, measure_parts
from bench.scale.population import Size

FULL: Final = Plan(50, Size(100, 2_000), 10.0)
QUICK: Final = Plan(5, Size(20, 200), 2.0)
PARTS: Final[Parts] = {
    "changes": lambda quick: figures_of(partial(measure_changes, 20 if quick else 200)),
    "scale": lambda quick: figures_of(partial(measure_scale, QUICK if quick else FULL)),
    "datapath": lambda quick: measure_datapath(2 if quick else 15),
}

if __name__ == "__main__":
    sys.exit(measure_parts(__doc__, PARTS, quick="use five small clusters, and a tenth of the changes"))
