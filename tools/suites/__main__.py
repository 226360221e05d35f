"""Runs test suites and prints a table of results: ``python -m tools.suites [NAME ...]``."""

import argparse
import math
import os
import signal
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from tools.suites.catalog import SUITES, InCi, Suite
from tools.suites.changes import UnknownRevision, list_files, read_changes
from tools.suites.isolation import CannotIsolate
from tools.suites.membership import problems
from tools.suites.paths import path_problems
from tools.suites.progress import Progress
from tools.suites.runner import Result, Verdict, run_suite
from tools.suites.schedule import CI_LIMIT_MINUTES, CI_MINUTES, plan_run, rotating_minutes
from tools.tree import ROOT

SLOWDOWN: Final = 3
SPARE_MINUTES: Final = 5
"""A suite fails after SLOWDOWN times its usual duration plus SPARE_MINUTES."""
WHEN_IN_CI: Final = {
    InCi.ALWAYS: "CI: every commit",
    InCi.ROTATING: "CI: by change or rotation",
    InCi.NEVER: "too long for CI",
}


def run_all(chosen: Sequence[Suite], root: Path, *, is_ci: bool) -> dict[str, Result]:
    """Run suites one after another, whatever fails. In CI, a suite that cannot run has failed."""
    deadline = time.monotonic() + CI_LIMIT_MINUTES * 60 if is_ci else math.inf
    print(f"suites to run, about {sum(suite.minutes for suite in chosen):.0f} min:", *(suite.name for suite in chosen))
    results, progress = dict[str, Result](), Progress(root)
    for suite in chosen:
        progress.forget(suite.name)
        print(f"\n== {suite.name}: {suite.command} ==", flush=True)
        limit_seconds = min((SLOWDOWN * suite.minutes + SPARE_MINUTES) * 60, deadline - time.monotonic())
        result = run_suite(suite, root, limit_seconds)
        if is_ci and result.verdict is Verdict.CANNOT_RUN:
            result = Result(Verdict.FAILED, f"{result.verdict}: {result.detail}", result.seconds)
        results[suite.name] = result
        progress.record(suite.name, result)
        print(f"== {suite.name}: {result.verdict} ==", flush=True)
    return results


def plan_ci(suites: Sequence[Suite], root: Path, base: str) -> tuple[list[Suite], dict[str, Result]]:
    """Print the plan of a CI run. Return its suites, and the results of those that it must omit."""
    omitted = {each.name: Result(Verdict.CANNOT_RUN, why) for each in suites if (why := each.missing_data(root))}
    changes = read_changes(root, base)
    plan = plan_run([suite for suite in suites if suite.name not in omitted], changes)
    for suite, reason in plan.left_out.items():
        omitted[suite.name] = Result(Verdict.NOT_SCHEDULED, f"no time; {reason}")
    print(f"{len(changes.ages)} files changed in {changes.extent}")
    print(f"plan for {sum(suite.minutes for suite in plan.chosen):g} of {CI_MINUTES:g} minutes:")
    for suite, reason in plan.chosen.items():
        print(f"  run       {suite.name:<16}{suite.minutes:4g} min  {reason}")
    minutes = {suite.name: suite.minutes for suite in suites}
    for name, result in omitted.items():
        print(f"  left out  {name:<16}{minutes[name]:4g} min  {result.detail}")
    if plan.left_out:
        print(f'to run those that have no time: make test-all SUITES="{" ".join(each.name for each in plan.left_out)}"')
    return list(plan.chosen), omitted


def check(suites: Sequence[Suite], root: Path) -> int:
    """Print what is wrong with the catalog and its path patterns; return the exit code."""
    found = [f"catalog.py: {each}" for each in problems(root, suites)]
    found += [f"paths.toml: {each}" for each in path_problems(list_files(root), suites, rotating_minutes(suites))]
    print("".join(f"tools/suites/{problem}\n" for problem in found), end="")
    return int(bool(found))


def print_results(suites: Sequence[Suite], results: Mapping[str, Result]) -> None:
    """Print why suites failed, a row for every suite whether it ran or not, and the totals."""
    for name, result in results.items():
        if result.excerpt:
            print(f"\n== why {name} failed ==\n{result.excerpt}")
    print()
    for suite in suites:
        result = results.get(suite.name, Result(Verdict.NOT_SCHEDULED, WHEN_IN_CI[suite.in_ci]))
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
    which.add_argument("--plan", action="store_true", help="print which suites --ci would run, and why")
    which.add_argument("--list", action="store_true", help="list the suites and when CI runs them")
    which.add_argument("--check", action="store_true", help="check that every test and package has a suite")
    parser.add_argument("--base", metavar="REVISION", help="choose by the changes since this commit (or set CI_BASE)")
    parser.add_argument("--resume", action="store_true", help="skip the suites that have passed on this commit")
    options, by_name = parser.parse_args(argv), {suite.name: suite for suite in suites}
    if unknown := [name for name in options.names if name not in by_name]:
        parser.error(f"unknown suite {unknown[0]!r}; choose from {', '.join(by_name)}")
    if options.base and not (options.ci or options.plan):
        parser.error(f"--base {options.base} needs --ci or --plan")
    if options.resume and (options.ci or options.plan or options.list or options.check):
        parser.error("--resume can be combined only with names of suites")
    if options.list:
        for suite in suites:
            print(f"{suite.name:<16}{suite.minutes:4g} min  {WHEN_IN_CI[suite.in_ci]:<27}{suite.summary}")
        return 0
    if options.check:
        return check(suites, root)
    chosen = [by_name[name] for name in dict.fromkeys(options.names)] or suites
    results: dict[str, Result] = {}
    if options.resume:
        if not (progress := Progress(root)).commit:
            parser.error("--resume needs a git checkout without uncommitted changes")
        results = {suite.name: result for suite in chosen if (result := progress.find(suite.name))}
        chosen = [suite for suite in chosen if suite.name not in results]
        print(f"passed earlier on commit {progress.commit[:8]}:", *results or ["none"])
    try:
        if options.ci or options.plan:
            chosen, results = plan_ci(suites, root, options.base or os.environ.get("CI_BASE", ""))
        if options.plan:
            return 0
        results |= run_all(chosen, root, is_ci=options.ci)
    except (UnknownRevision, CannotIsolate) as error:
        parser.error(str(error))
    print_results(suites, results)
    return int(any(result.verdict is Verdict.FAILED for result in results.values()))


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
