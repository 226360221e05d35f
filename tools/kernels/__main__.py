"""Tests the data plane on several Debian kernels in QEMU.

The guests mount this machine's root file system read-only.

``python -m tools.kernels`` boots all kernels in parallel, and prints the result of each step on
each. It exits 1 if a step failed or was not reached. build/kernels/*.console shows the progress.
``--record`` writes each kernel's verifier statistics to bpf/complexity.txt. ``--arch arm64`` boots
arm64 kernels instead, one after another, with a separate arm64 root.
"""

import argparse
import sys
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from tools import complexity
from tools.build import build_extension, build_objects
from tools.kernels import arm64
from tools.kernels.guest import STEPS
from tools.kernels.images import PACKAGES, CannotPrepare, prepare
from tools.kernels.machine import Outcome, Report, boot, snapshot

LIMIT_SECONDS: Final = 3 * 3600
NOT_REACHED: Final = Outcome(False, 0.0, "not reached")


def passed(report: Report, steps: Sequence[str]) -> bool:
    """Return True if every step was reached and passed."""
    return all(report.steps.get(step, NOT_REACHED).passed for step in steps)


def render(reports: Sequence[Report], steps: Sequence[str]) -> str:
    """Return the table, with the console's file below each kernel that failed."""
    lines = []
    for report in reports:
        lines.append(f"Linux {report.release}")
        for step in steps:
            outcome = report.steps.get(step, NOT_REACHED)
            word = "ok" if outcome.passed else "FAILED"
            lines.append(f"  {step:<8} {word:<7}{outcome.seconds:7.1f} s  {outcome.detail}")
        if not passed(report, steps):
            lines.append(f"  console: {report.console}")
    return "\n".join(lines)


def replace_records(records: complexity.Records, reports: Sequence[Report]) -> complexity.Records:
    """Return the records with those of the reported kernels replaced by what was measured there."""
    for report in reports:
        measured = complexity.parse(report.complexity)
        kernels = {row.kernel for row in measured}
        records = {row: one for row, one in records.items() if row.kernel not in kernels} | measured
    return records


def run_amd64(versions: Iterable[str], steps: Sequence[str], *, accept: bool) -> list[Report]:
    """Run the steps on x86-64 kernels, side by side; raises CannotPrepare."""
    build_objects()
    build_extension()
    images, tree = [prepare(version) for version in versions], snapshot()
    with ThreadPoolExecutor() as guests:
        return list(guests.map(lambda one: boot(one, tree, steps, LIMIT_SECONDS, accept=accept), images))


def run_arm64(versions: Iterable[str], steps: Sequence[str], *, accept: bool) -> list[Report]:
    """Run the steps on arm64 kernels, one after the other; raises CannotPrepare."""
    images, tree = arm64.prepare(versions), arm64.install_project()
    return [boot(image, tree, steps, LIMIT_SECONDS, accept=accept) for image in images]


def main() -> int:
    parser = argparse.ArgumentParser(description="Test the data plane on Debian's kernels, in QEMU.")
    parser.add_argument("kernels", nargs="*", metavar="KERNEL", help=f"any of {', '.join(PACKAGES)} (default: all)")
    parser.add_argument("--arch", choices=("amd64", "arm64"), default="amd64", help="architecture (default: amd64)")
    parser.add_argument("--steps", default=",".join(STEPS), help="comma-separated steps (default: %(default)s)")
    parser.add_argument("--record", action="store_true", help="update bpf/complexity.txt for these kernels")
    parser.add_argument("--allow-skip", action="store_true", help="succeed where QEMU cannot run, and say why")
    options = parser.parse_args()
    unknown = set(options.kernels) - PACKAGES.keys()
    if unknown:
        parser.error(f"KERNEL: {', '.join(sorted(unknown))} is none of {', '.join(PACKAGES)}")
    steps = [step for step in options.steps.split(",") if step]
    if set(steps) - STEPS.keys():
        parser.error(f"--steps: {', '.join(sorted(set(steps) - STEPS.keys()))} is none of {', '.join(STEPS)}")
    run = run_arm64 if options.arch == "arm64" else run_amd64
    try:
        reports = run(options.kernels or PACKAGES, steps, accept=options.record)
    except CannotPrepare as problem:
        print(f"{'skipped' if options.allow_skip else 'kernels'}: {problem}", file=sys.stderr)
        return 0 if options.allow_skip else 1
    print(render(reports, ["boot", *steps]))
    if options.record:
        complexity.write(replace_records(complexity.parse(complexity.RECORDS.read_text()), reports))
    return 0 if all(passed(report, ["boot", *steps]) for report in reports) else 1


if __name__ == "__main__":
    sys.exit(main())
