"""Chooses the test suites of a CI run, because not all suites fit into one run.

Some suites always run. Suites whose files changed come next, and a rotation fills the rest.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from tools.suites.catalog import InCi, Suite
from tools.suites.changes import Changes
from tools.suites.paths import own_files
from tools.suites.patterns import matching

CI_LIMIT_MINUTES: Final = 84
"""Suites that have not finished by then fail. The rest of CI's 90 minutes is for the setup."""
CI_MINUTES: Final = CI_LIMIT_MINUTES / 2
"""Planned duration on two quiet cores, so that a host half as fast stays within the limit."""
RESERVE_SHARE: Final = 0.25
"""Part of the plan that only the most urgent suites may use. It lets slower hosts finish."""
LATEST_COMMITS: Final = 5
"""Changes of this many commits rank by their age, and older ones by the number of files."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The suites of a CI run, each with the reason for choosing it.

    Attributes:
        left_out: Suites whose files changed, but for which the run has no time.
    """

    chosen: dict[Suite, str]
    left_out: dict[Suite, str]


def rotating_minutes(suites: Sequence[Suite]) -> float:
    """Return the time that a CI run has left after the suites that it always runs."""
    return CI_MINUTES - sum(suite.minutes for suite in suites if suite.in_ci is InCi.ALWAYS)


def plan_run(suites: Sequence[Suite], changes: Changes) -> Plan:
    """Go through the suites by rank, and choose each one that still fits.

    The suites that take over slow tests from `make test` are short, and most changes select one of
    them. They therefore share the reserve with the first feature's suite, and never displace it.
    """
    plan = Plan({suite: "always" for suite in suites if suite.in_ci is InCi.ALWAYS}, {})
    urgent: set[str] | None = None  # the file that selected the first feature's suite
    ranked = dict(_rank([suite for suite in suites if suite not in plan.chosen], changes))
    slow = [suite for suite in suites if suite.slow_paths and ranked.get(suite)]
    features = (suite for suite in ranked if ranked[suite] and suite.in_ci is InCi.ROTATING and suite not in slow)
    for suite in dict.fromkeys((*islice(features, 1), *slow, *ranked)):
        files = ranked[suite]
        is_urgent = urgent is None or bool(own_files(suite, [*urgent])) or bool(suite.slow_paths and files)
        limit = CI_MINUTES if is_urgent else CI_MINUTES * (1 - RESERVE_SHARE)
        if suite.in_ci is InCi.ROTATING and sum(each.minutes for each in (*plan.chosen, suite)) <= limit:
            if urgent is None and not suite.slow_paths:
                urgent = set(files[:1])
            plan.chosen[suite] = _describe(files)
        elif files:
            plan.left_out[suite] = _describe(files)
    return plan


def _rank(suites: Sequence[Suite], changes: Changes) -> Iterator[tuple[Suite, list[str]]]:
    """Yield each suite with its changed files. The hash orders only suites without own files."""
    files = sorted(changes.ages, key=changes.ages.__getitem__)
    own = {suite: found for suite in suites if (found := own_files(suite, files))}

    def urgency(suite: Suite) -> tuple[int, int]:
        ages = [min(changes.ages[path], LATEST_COMMITS + 1) for path in own[suite]]
        return ages[0], -ages.count(ages[0])

    yield from ((suite, own[suite]) for suite in sorted(own, key=urgency))
    others = [(suite, matching(suite.related_paths, files)) for suite in suites if suite not in own]
    first = int(changes.commit, 16) % max(len(others), 1)
    yield from sorted(others[first:] + others[:first], key=lambda each: not each[1])


def _describe(files: Sequence[str]) -> str:
    if not files:
        return "rotation"
    return f"changed: {files[0]}" + (f" and {len(files) - 1} more" if files[1:] else "")
