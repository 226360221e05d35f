"""Matches files with the path patterns of suites (paths.toml), and finds outdated patterns."""

import re
from collections.abc import Iterable, Iterator, Sequence
from fnmatch import translate
from functools import cache
from typing import Final

from tools.suites.catalog import InCi, Suite

_CODE: Final = "(?:cilia|services|bpf|deploy|laboratory)/"
_LAYER: Final = "cilia/(?:cli|kernel|model|runtime|store)|services/agent(?:/(?:base|core|features|programs))?|bpf/lib"
"""Folders that only group packages."""
_PACKAGE: Final = re.compile(rf"(?>(?:{_LAYER})(?=/)|services|cilia|deploy)/[^/]+/")
"""Directories that paths.toml must assign to a suite."""


def own_files(suite: Suite, files: Sequence[str]) -> list[str]:
    """Return those files that are a suite's tests, or the code of the feature that it tests."""
    tests = (*(f"{each}/" for each in suite.tests), *(f"!{each}/" for each in suite.excluded))
    return matching((*suite.own_paths, *tests), files)


def matching(patterns: Iterable[str], files: Sequence[str]) -> list[str]:
    """Return the files that match a pattern, and no pattern that starts with ``!``."""
    return [*filter(_compile(tuple(patterns)).match, files)]


@cache
def _compile(patterns: tuple[str, ...]) -> re.Pattern[str]:
    exceptions = "".join(f"(?!{_translate(each[1:])})" for each in patterns if each.startswith("!"))
    choices = "|".join(_translate(each) for each in patterns if not each.startswith("!")) or "(?!)"
    return re.compile(f"{exceptions}(?:{choices})")


def _translate(pattern: str) -> str:
    return (_CODE if pattern.startswith("*") else "") + translate(f"{pattern}*")


def path_problems(files: Sequence[str], suites: Sequence[Suite], free_minutes: float) -> Iterator[str]:
    """Yield a message for each way in which a change could miss its suite."""
    owners: dict[str, list[Suite]] = {}
    for suite in suites:
        for pattern in (*suite.own_paths, *suite.related_paths):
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
