"""Extent of the tests: short in ``make test``, whole in ``python -m tests.cluster.balancing``."""

import os

VARIABLE = "WHOLE_BALANCING_OF_CILIA"


def is_whole() -> bool:
    return VARIABLE in os.environ
