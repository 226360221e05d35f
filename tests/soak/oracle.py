"""Judges each request of a soak. No I/O.

A *path* is a kind of request, and depends on named *parts* of the clusters. A fault declares an
*outage* of the parts that it breaks. An outage excuses the failure of an allowed request that
needed such a part meanwhile. Nothing excuses a forbidden request that passed.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from enum import StrEnum
from threading import Lock

from tests.chaos.world import Fact


class Result(StrEnum):
    """The judgement of one request."""

    PASSED = "passed"
    BLOCKED = "blocked"
    UNDECIDED = "undecided"
    """The path's rule was being changed."""
    EXCUSED = "excused"
    FAILED = "FAILED"
    LEAKED = "LEAKED"


@dataclass(slots=True)
class Outage:
    """The time for which a fault may break some parts."""

    parts: frozenset[str]
    end: float = math.inf


class Oracle:
    """The outages so far, and the results of all paths. Any thread may use it."""

    def __init__(self, clock: Callable[[], float], report: Callable[[str], None]) -> None:
        self.results: dict[str, Counter[Result]] = defaultdict(Counter)
        self._clock, self._report = clock, report
        self._outages: list[Outage] = []
        self._lock = Lock()

    @contextmanager
    def outage(self, *parts: str, recovery_seconds: float = 0) -> Iterator[None]:
        """Let the parts be broken during the block, and for ``recovery_seconds`` afterwards."""
        self._outages.append(outage := Outage(frozenset(parts)))
        try:
            yield
        finally:
            outage.end = self._clock() + recovery_seconds

    def is_broken(self, parts: Iterable[str], since: float) -> bool:
        """Return True if one of the parts has had an outage between a time and now."""
        return any(each.end >= since and not each.parts.isdisjoint(parts) for each in self._outages)

    def recovery_seconds(self) -> float:
        """Return the time until the last outage is over. All faults must have ended."""
        return max([0, *(each.end - self._clock() for each in self._outages)])

    def judge(self, path: str, allowed: Fact[bool], parts: frozenset[str], request: Callable[[bool], str]) -> str:
        """Make a request, and count its result. Return why it did not pass, or an empty string.

        Args:
            request: Is told whether it must pass, so that it can choose its timeout.
        """
        began, version = self._clock(), allowed.changes
        must_pass = allowed.in_force == {True} and not self.is_broken(parts, began)
        failure = request(must_pass)
        verdicts = allowed.since(version)
        if len(verdicts) > 1:
            result = Result.UNDECIDED
        elif False in verdicts:
            result = Result.BLOCKED if failure else Result.LEAKED
        elif failure:
            result = Result.EXCUSED if self.is_broken(parts, began) else Result.FAILED
        else:
            result = Result.PASSED
        self.count(path, result, f"{failure or 'it passed'}, after {self._clock() - began:.1f} s")
        return failure

    def count(self, path: str, result: Result, detail: str) -> None:
        """Record a result, and report it if it is a violation."""
        with self._lock:
            self.results[path][result] += 1
        if result in (Result.FAILED, Result.LEAKED):
            self._report(f"{result} {path}: {detail}")

    def problems(self, expected: Mapping[str, Iterable[Result]]) -> list[str]:
        """Describe the violations, and the paths that never had a result that they must have."""
        wrong = [
            f"{path}: {results[result]} {result}"
            for path, results in sorted(self.results.items())
            for result in (Result.FAILED, Result.LEAKED)
            if results[result]
        ]
        unseen = ((path, each) for path, results in expected.items() for each in results)
        return wrong + [f"{path}: no request was {each}" for path, each in unseen if not self.results[path][each]]
