"""The pytest plugin of `make test`: leaves out the files that other suites run.

An ``--ignore`` for each file would cost every worker two seconds.
"""

from pathlib import Path

from tools.suites.catalog import SLOW_TESTS
from tools.tree import ROOT

_SLOW = frozenset(ROOT / path for path in SLOW_TESTS)


def pytest_ignore_collect(collection_path: Path) -> bool | None:
    return collection_path in _SLOW or None  # False would override pytest's own rules
