"""Runs test suites and prints a table of results: ``python -m tools.suites [NAME ...]``."""

import argparse
import math
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from tools.suites.catalog import SUITES, InCi, Suite
from tools.suites.membership import problems
from tools.suites.runner import Result, Verdict, run_suite
from tools.suites.schedule import rotation, scheduled
from tools.tree import ROOT

SLOWDOWN: Final = 3
SPARE_MINUTES: Final = 5
"""A suite fails after SLOWDOWN times its usual duration plus SPARE_MINUTES."""
CI_LIMIT_MINUTES: Final = 82
"""A CI run ends after this time; suites that have not finished by then fail."""


def run_all(chosen: Sequence[Suite], root: Path, *, is_ci: bool) -> dict[str, Result]:
    """Run suites one after another, whatever fails. In CI, a suite that cannot run has failed."""
    deadline = time.monotonic() + CI_LIMIT_MINUTES * 60 if is_ci else math.inf
    print(f"suites to run, about {sum(suite.minutes for suite in chosen):.0f} min:", *(suite.name for suite in chosen))
    results: dict[str, Result] = {}
    for suite in chosen:
        print(f"\n== {suite.name}: {suite.command} ==", flush=True)
        limit_seconds = min((SLOWDOWN * suite.minutes + SPARE_MINUTES) * 60, deadline - time.monotonic())
        result = run_suite(suite, root, limit_seconds)
        if is_ci and result.verdict is Verdict.CANNOT_RUN:
            result = Result(Verdict.FAILED, f"{result.verdict}: {result.detail}", result.seconds)
        results[suite.name] = result
        print(f"== {suite.name}: {result.verdict} ==", flush=True)
    return results


def when_in_ci(suite: Suite, suites: Sequence[Suite]) -> str:
    """Describe on which commits CI runs a suite."""
    groups = rotation(suites)
    if suite.in_ci is InCi.ROTATING:
        return f"CI: commit hash mod {len(groups)} = {[suite in group for group in groups].index(True)}"
    return "CI: every commit" if suite.in_ci is InCi.ALWAYS else "too long for CI"


def print_results(suites: Sequence[Suite], results: Mapping[str, Result]) -> None:
    """Print why suites failed, a row for every suite whether it ran or not, and the totals."""
    for name, result in results.items():
        if result.excerpt:
            print(f"\n== why {name} failed ==\n{result.excerpt}")
    print()
    for suite in suites:
        result = results.get(suite.name, Result(Verdict.NOT_SCHEDULED, when_in_ci(suite, suites)))
        duration = "" if result.seconds is None else f"{result.seconds / 60:.1f} min"
        print(f"{suite.name:<16}{result.verdict:<16}{duration:>9}  {result.detail}".rstrip())
    verdicts = [result.verdict for result in results.values()]
    skipped = f", {verdicts.count(Verdict.CANNOT_RUN)} skipped" if Verdict.CANNOT_RUN in verdicts else ""
    print(f"suites: {verdicts.count(Verdict.PASSED)} passed, {verdicts.count(Verdict.FAILED)} failed{skipped}")


def main(argv: Sequence[str] | None = None, suites: Sequence[Suite] = SUITES, root: Path = ROOT) -> int:
    """Run the command; return 1 if a suite or the check failed."""
    parser = argparse.ArgumentParser(prog="python -m tools.suites", description="Run test suites; all by default.")
    which = parser.add_mutually_exclusive_group()
    which.add_argument("names", nargs="*", default=[], metavar="NAME", help="run only these suites")
    which.add_argument("--ci", action="store_true", help="run the suites that CI runs for the current commit")
    which.add_argument("--list", action="store_true", help="list the suites and when CI runs them")
    which.add_argument("--check", action="store_true", help="check that every test is in exactly one suite")
    options, by_name = parser.parse_args(argv), {suite.name: suite for suite in suites}
    if unknown := [name for name in options.names if name not in by_name]:
        parser.error(f"unknown suite {unknown[0]!r}; choose from {', '.join(by_name)}")
    if options.list:
        for suite in suites:
            print(f"{suite.name:<16}{suite.minutes:4g} min  {when_in_ci(suite, suites):<27}{suite.summary}")
        return 0
    if options.check:
        found = list(problems(root, suites))
        print("".join(f"tools/suites/catalog.py: {problem}\n" for problem in found), end="")
        return int(bool(found))
    chosen = [by_name[name] for name in dict.fromkeys(options.names)] or suites
    if options.ci:
        chosen = scheduled(suites, subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=root, text=True))
    results = run_all(chosen, root, is_ci=options.ci)
    print_results(suites, results)
    return int(any(result.verdict is Verdict.FAILED for result in results.values()))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
