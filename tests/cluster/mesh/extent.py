"""Extent of the tests: a core in ``make test``, all in ``python -m tests.cluster.mesh``."""

import os
from collections import Counter
from typing import Final

import pytest

VARIABLE: Final = "WHOLE_MESH_OF_CILIA"
COUNTS: Final = Counter[str]()
"""Traffic of this run, by kind."""
in_one_mode: Final = pytest.mark.parametrize("shared_stage", ["overlay"], indirect=True)
"""Mark of a long test of the control plane, to which the routing mode is all the same."""


def is_whole() -> bool:
    return VARIABLE in os.environ
