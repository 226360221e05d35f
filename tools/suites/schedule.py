"""Chooses the test suites of a CI run, because not all suites fit into one run.

Some suites always run. The others are divided into groups, and the commit's hash selects one group.
"""

from collections.abc import Sequence
from typing import Final

from tools.suites.catalog import InCi, Suite

CI_MINUTES: Final = 45
"""Planned duration of a CI run on two quiet cores."""


def rotating_minutes(suites: Sequence[Suite]) -> float:
    """Return the time that a CI run has left after the suites that it always runs."""
    return CI_MINUTES - sum(suite.minutes for suite in suites if suite.in_ci is InCi.ALWAYS)


def rotation(suites: Sequence[Suite]) -> list[list[Suite]]:
    """Divide the rotating suites into groups: each joins the first group that has time for it."""
    groups: list[list[Suite]] = []
    for suite in (each for each in suites if each.in_ci is InCi.ROTATING):
        for group in groups:
            if sum(each.minutes for each in group) + suite.minutes <= rotating_minutes(suites):
                group.append(suite)
                break
        else:
            groups.append([suite])
    return groups or [[]]


def scheduled(suites: Sequence[Suite], commit: str) -> list[Suite]:
    """Return the suites that CI runs for a commit. Its hash, modulo the groups, selects a group."""
    groups = rotation(suites)
    return [suite for suite in suites if suite.in_ci is InCi.ALWAYS] + groups[int(commit, 16) % len(groups)]
