"""Counts of the traffic that the tests send, and the mark for tests that need one routing mode."""

from collections import Counter
from typing import Final

import pytest

COUNTS: Final = Counter[str]()
"""Traffic of this run, by kind."""
in_one_mode: Final = pytest.mark.parametrize("shared_stage", ["overlay"], indirect=True)
"""Mark of a long test of the control plane, to which the routing mode is all the same."""
