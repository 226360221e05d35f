"""Services on real traffic: ``python -m tests.cluster.balancing [OPTIONS OF PYTEST]``."""

import sys
from pathlib import Path

import pytest

if __name__ == "__main__":
    sys.exit(pytest.main([str(Path(__file__).parent), *sys.argv[1:]]))
