"""A mesh of three clusters on real traffic at length: policies, services, connections, faults and
attacks, in both routing modes; exit code 1 if a test fails.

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
