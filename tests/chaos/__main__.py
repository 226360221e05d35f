"""Injects faults and changes into a running cluster, and checks its invariants throughout.

::

    python -m tests.chaos [--minutes 30] [--seed N] [--faults kill,slow-disk] [--first ROUND]
                          [--each] [--routing native] [--encrypt] [--egress-pods 1000]

The seed determines each round's faults and changes, so ``--seed`` replays a run, and ``--first``
starts at a given round. The timing of the processes is not reproduced. If an invariant is violated,
the exit code is 1, the output shows the preceding actions, and the logs are kept.
"""

import argparse
import asyncio
import os
import secrets
import shutil
import sys
import tempfile
from collections.abc import Iterator
from itertools import count
from pathlib import Path

from tests.chaos.driver import SHAPE, Driver, running_cluster
from tests.chaos.egress import NewPods
from tests.chaos.journal import Journal
from tests.chaos.schedule import Act, Kind, plan_round


def _read_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos", description=__doc__.partition("\n")[0])
    parser.add_argument("--minutes", type=float, default=30.0)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(1_000_000))
    parser.add_argument("--first", type=int, default=1, metavar="ROUND", help="first round to play")
    parser.add_argument(
        "--faults",
        type=_read_kinds,
        default=frozenset(Kind),
        metavar="KIND,...",
        help=f"of {', '.join(Kind)}; by default all",
    )
    parser.add_argument("--encrypt", action="store_true", help="encrypt, rotate keys, and look for clear text")
    parser.add_argument("--each", action="store_true", help="play one fault per round, and every kind at least once")
    parser.add_argument("--routing", choices=("overlay", "native"), default="overlay")
    parser.add_argument(
        "--egress-pods",
        type=int,
        default=0,
        metavar="COUNT",
        help="go on until this many new pods have used an egress gateway",
    )
    return parser.parse_args()


def main() -> int:
    """Run it."""
    options = _read_options()
    journal = Journal()
    journal.note(f"seed {options.seed}, from round {options.first}; faults: {', '.join(sorted(options.faults))}")
    has_egress = options.egress_pods > 0
    with running_cluster(f"chaos-{os.getpid()}", journal, options.routing, has_egress=has_egress) as (cluster, disks):
        new_pods = NewPods(cluster, journal) if has_egress else None
        driver = Driver(cluster, disks, journal, encrypts=options.encrypt, new_pods=new_pods)
        try:
            rounds = asyncio.run(driver.run(_rounds(options, journal, new_pods)))
        except KeyboardInterrupt:
            journal.note(f"seed {options.seed}: interrupted")
            return 130
        except (AssertionError, ExceptionGroup) as error:
            for reason in _reasons(error):
                journal.note(f"FAILED: {reason}")
            logs = Path(tempfile.mkdtemp(prefix=f"cilia-chaos-{options.seed}-"))
            shutil.copytree(cluster.layout.directory / "logs", logs, dirs_exist_ok=True)
            (logs / "journal").write_text("\n".join(journal.lines))
            journal.note(f"seed {options.seed}; logs are in {logs}")
            return 1
    journal.note(f"seed {options.seed}: {rounds} rounds, and all that must hold did")
    return 0


def _rounds(
    options: argparse.Namespace, journal: Journal, new_pods: NewPods | None
) -> Iterator[tuple[int, tuple[Act, ...]]]:
    """Yield the number and the acts of each round, until the time is up and enough pods ran."""
    min_rounds = len(options.faults) if options.each else 1
    for played, number in enumerate(count(options.first), 1):
        yield number, plan_round(options.seed, number, options.faults, SHAPE, each=options.each)
        has_enough_pods = not new_pods or new_pods.started >= options.egress_pods
        if has_enough_pods and played >= min_rounds and journal.seconds >= options.minutes * 60:
            return


def _read_kinds(text: str) -> frozenset[Kind]:
    return frozenset(Kind(part) for part in text.split(",") if part)


def _reasons(error: BaseException) -> Iterator[BaseException]:
    """Yield the errors of which a group consists."""
    if isinstance(error, BaseExceptionGroup):
        for each in error.exceptions:
            yield from _reasons(each)
    else:
        yield error


if __name__ == "__main__":
    sys.exit(main())
