"""Runs the long tests of a three-cluster mesh in both routing modes; exits with 1 if any fails.
They cover policies, Services, connections, faults and attacks, on real traffic.

::

    python -m tests.cluster.mesh [OPTIONS OF PYTEST]
"""

import sys
from pathlib import Path

import pytest

from tests.cluster.mesh.extent import COUNTS


def main() -> int:
    """Run them, and say how much traffic they saw."""
    code = pytest.main([str(Path(__file__).parent), *sys.argv[1:]])
    for kind, number in sorted(COUNTS.items()):
        print(f"{number:>10,} {kind}")
    return code


if __name__ == "__main__":
    sys.exit(main())
