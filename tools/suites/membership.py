"""Checks that no test is left out or hidden: each belongs to exactly one suite."""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from tools.suites.catalog import InCi, Suite
from tools.suites.schedule import rotating_minutes


def problems(root: Path, suites: Sequence[Suite]) -> Iterator[str]:
    """Yield one message for each test file, test program or suite that breaks a rule."""
    for path in _find(root, "test_*.py"):
        names = [suite.name for suite in suites if _is_below(path, suite.tests) and not _is_below(path, suite.excluded)]
        if len(names) != 1:
            yield f"{path} must be in exactly one suite, but is in {' and '.join(names) or 'none'}"
    programs = [name.replace(".", "/") for suite in suites for name in re.findall(r"-m (tests\S+)", suite.command)]
    for path in _find(root, "__main__.py"):
        if not _is_below(path, programs):
            yield f"{path} is run by no suite"
    for path in _find(root, "conftest.py"):
        if re.search(r"collect_ignore|pytest_ignore_collect", (root / path).read_text()):
            yield f"{path} hides tests from pytest; give them a suite of their own instead"
    for suite in suites:
        fits = suite.minutes <= rotating_minutes(suites)
        if suite.in_ci is (InCi.NEVER if fits else InCi.ROTATING):
            advice = "fits into a CI run, so it must rotate" if fits else "is too long for a CI run; split it"
            yield f"suite {suite.name} ({suite.minutes:g} min) {advice}"


def _find(root: Path, pattern: str) -> list[Path]:
    return sorted(path.relative_to(root) for path in (root / "tests").rglob(pattern))


def _is_below(path: Path, directories: Sequence[str]) -> bool:
    return any(path.is_relative_to(directory) for directory in directories)
