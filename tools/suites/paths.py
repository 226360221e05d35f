"""Finds the files that select a suite, and the outdated patterns of paths.toml."""

import re
from collections.abc import Iterator, Sequence
from typing import Final

from tools.suites.catalog import InCi, Suite
from tools.suites.patterns import matching

_LAYER: Final = "cilia/(?:cli|kernel|model|runtime|store)|services/agent(?:/(?:base|core|features|programs))?|bpf/lib"
"""Folders that only group packages."""
_PACKAGE: Final = re.compile(rf"(?>(?:{_LAYER})(?=/)|services|cilia|deploy)/[^/]+/")
"""Directories that paths.toml must assign to a suite."""


def own_files(suite: Suite, files: Sequence[str]) -> list[str]:
    """Return those files that are a suite's tests, or the code of the feature that it tests."""
    tests = (*(f"{each}/" for each in suite.tests), *(f"!{each}/" for each in suite.excluded))
    return matching((*suite.own_paths, *suite.slow_paths, *tests), files)


def path_problems(files: Sequence[str], suites: Sequence[Suite], free_minutes: float) -> Iterator[str]:
    """Yield a message for each way in which a change could miss its suite."""
    owners: dict[str, list[Suite]] = {}
    for suite in suites:
        for pattern in (*suite.own_paths, *suite.related_paths, *suite.slow_paths):
            if not matching([pattern.removeprefix("!")], files):
                yield f"pattern {pattern!r} of suite {suite.name} matches no file"
        if suite.in_ci is InCi.ROTATING:
            if not suite.own_paths:
                yield f"suite {suite.name} has no own paths"
            for path in own_files(suite, files):
                owners.setdefault(path, []).append(suite)
    for path, its in owners.items():
        if sum(suite.minutes for suite in its) > free_minutes:
            yield f"{path} selects {' and '.join(suite.name for suite in its)}, which do not fit into one CI run"
    packages = sorted({found[0] for path in files if (found := _PACKAGE.match(path))})
    assigned = {package for suite in suites for package in matching(suite.own_paths, packages)}
    yield from (f"no suite has {package} in its own paths" for package in packages if package not in assigned)
