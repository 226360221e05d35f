"""Runs two connected clusters with all features on, under traffic, changes and faults.

::

    python -m tests.soak [--minutes 90] [--seed N] [--faults KIND...] [--changes KIND...]
                         [--routing native]

Each kind of fault occurs at least once, however short the run is. The seed determines the faults
and changes, but not their timing. After a violation, the exit code is 1, and the logs are kept.
"""

import argparse
import secrets
import signal
import sys
import time
import traceback

from tests.chaos.journal import Journal
from tests.soak.changes import CHANGES
from tests.soak.driver import FAULTS, PLANTED, Driver
from tests.soak.oracle import Oracle
from tests.soak.report import growth_table, requests_table, rounds_table
from tests.soak.schedule import plan_rounds
from tests.soak.site import Site


def _read_options():
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__.partition("\n")[0])
    parser.add_argument("--minutes", type=float, default=90.0, help="duration of the rounds")
    parser.add_argument("--seed", type=int, default=secrets.randbelow(1_000_000))
    parser.add_argument("--faults", nargs="+", choices=FAULTS | PLANTED, default=[*FAULTS])
    parser.add_argument("--changes", nargs="+", choices=CHANGES, default=[*CHANGES])
    parser.add_argument("--routing", choices=("overlay", "native"), default="overlay")
    return parser.parse_args()


def main():
    options, journal = _read_options(), Journal()
    journal.note(f"seed {options.seed}, {options.routing} routing; starting the clusters")
    oracle = Oracle(time.monotonic, lambda text: journal.note(f"{text}, at {time.strftime('%X')}"))
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with Site(oracle, journal) as site:
        site.start_clusters(options.routing)
        driver = Driver(site, options.seed)
        try:
            driver.set_up()
            driver.run(_rounds(options))
        except (Exception, KeyboardInterrupt) as error:  # the figures and the logs are needed all the more
            traceback.print_exc()
            driver.problems.append(f"the run ended early: {error!r}")
        for each in (signal.SIGINT, signal.SIGTERM):
            signal.signal(each, signal.SIG_IGN)  # the clean-up must not be cut short
        problems = driver.problems + oracle.problems(driver.expected_results()) + site.list_crashes()
        growth = growth_table(driver.first, driver.last, driver.growth)
        print("", requests_table(oracle.results), rounds_table(driver.played), growth, sep="\n")
        for problem in problems:
            journal.note(f"FAILED: {problem}")
        outcome = f"logs are in {_keep_logs(site, driver)}" if problems else "all that must hold did"
    journal.note(f"seed {options.seed}: {driver.played.total()} rounds; {outcome}")
    return bool(problems)


def _rounds(options):
    deadline = time.monotonic() + options.minutes * 60
    for planned in plan_rounds(options.seed, options.faults, options.changes):
        if planned.lap and time.monotonic() > deadline:
            return
        yield planned


def _keep_logs(site, driver):
    kept = site.keep_logs()
    series = (
        f"{gauge.owner}, {gauge.unit}: {[value for _, value in its]}\n" for gauge, its in driver.growth.series.items()
    )
    (kept / "gauges").write_text("".join(series))
    return kept


if __name__ == "__main__":
    sys.exit(main())
