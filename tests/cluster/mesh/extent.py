"""Extent of the tests: a core in ``make test``, all in ``python -m tests.cluster.mesh``."""

import os
from collections import Counter
from typing import Final

VARIABLE: Final = "WHOLE_MESH_OF_CILIA"
COUNTS: Final = Counter[str]()
"""Traffic of this run, by kind."""


def is_whole() -> bool:
    return VARIABLE in os.environ
