"""Services on real traffic at length: the whole matrix, 100,000 connections under churn, and every
fault; exit code 1 if a test fails.

::

    python -m tests.cluster.balancing [OPTIONS OF PYTEST]
"""

import os
import sys
from pathlib import Path

import pytest

from tests.cluster.balancing.extent import VARIABLE


def main() -> int:
    """Run them."""
    os.environ[VARIABLE] = "1"
    modules = (str(Path(__file__).with_name(f"test_{name}.py")) for name in ("churn", "matrix"))
    return pytest.main([*modules, *sys.argv[1:]])


if __name__ == "__main__":
    sys.exit(main())
