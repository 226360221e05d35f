"""Runs the benchmarks of the performance page one after another, and stores their figures.

``python -m bench.performance.record [NAME ...]`` needs root and an otherwise idle machine. Each
benchmark gets a file in ``results``: one line about the run, then one line per figure.
"""

import argparse
import os
import platform
import re
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

import msgspec

from cilia import find_commit

RESULTS: Final = Path(__file__).with_name("results")
BENCHMARKS: Final[dict[str, tuple[str, ...]]] = {
    "datapath": (),
    "host_routing": (),
    "host_policy": (),
    "egress": (),
    "endpoint": (),
    "policy": (),
    "identity": (),
    "nodes": (),
    "services": (),
    "scale": ("--full",),
    "agent": (),
    "dns": (),
    "http": (),
    "kubernetes": (),
    "mesh": (),
    "flows": (),
    "page": (),
    "cli": (),
    "noisy_neighbour": (),
    "encryption": (),
    "installation": ("--quick",),
    "bgp": (),
    "idle": (),
}
"""Module of :mod:`bench` -> its arguments."""
VERSUS: Final = "versus"
"""The comparison with Cilium, which is recorded only with ``--cilium DIR``."""


class Run(msgspec.Struct, frozen=True):
    """The code and the machine that a benchmark measured, and its duration."""

    commit: str
    machine: str
    seconds: int


def describe_machine() -> str:
    """Return the processor, memory, kernel and Python version of this machine."""
    cpuinfo = Path("/proc/cpuinfo").read_text()
    model = found[1] if (found := re.search(r"model name\s*: (.*)", cpuinfo)) else platform.machine()
    cores = f"{os.cpu_count()} {'virtual ' if ' hypervisor' in cpuinfo else ''}cores ({model})"
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    kernel = platform.release().partition("-")[0]
    return f"{cores}, {memory_gib:.0f} GiB of memory, Linux {kernel} and Python {platform.python_version()}"


def find_measured_commit() -> str:
    """Return the code's commit. Results that were just recorded do not make it ``-dirty``."""
    command = ("git", "diff", "--quiet", "HEAD", "--", ":/", f":(exclude){RESULTS.name}")
    is_changed = subprocess.run(command, cwd=Path(__file__).parent, capture_output=True, check=False).returncode
    return find_commit() if is_changed else find_commit().removesuffix("-dirty")


def record(name: str, *arguments: str) -> bool:
    """Run a benchmark and store its figures. If it fails, keep the old file and return False."""
    print(f"running bench.{name}", file=sys.stderr, flush=True)
    commit, started = find_measured_commit(), time.monotonic()
    command = (sys.executable, "-m", f"bench.{name}", *BENCHMARKS.get(name, ()), *arguments, "--json")
    process = subprocess.run(command, stdout=subprocess.PIPE, check=False)
    if process.returncode:
        print(f"bench.{name} failed with exit code {process.returncode}", file=sys.stderr, flush=True)
        return False
    run = Run(commit, describe_machine(), round(time.monotonic() - started))
    RESULTS.mkdir(exist_ok=True)
    (RESULTS / f"{name}.jsonl").write_bytes(msgspec.json.encode(run) + b"\n" + process.stdout)
    return True


def main() -> None:
    """Record the benchmarks that the command line names, or all."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"{', '.join(BENCHMARKS)} (default: all)")
    parser.add_argument("--cilium", metavar="DIR", help=f"directory of Cilium's programs; adds the benchmark {VERSUS}")
    arguments = parser.parse_args()
    further = {VERSUS: ("--cilium", arguments.cilium)} if arguments.cilium else {}
    names = arguments.names or [*BENCHMARKS, *further]
    if VERSUS in names and not further:
        parser.error(f"the benchmark {VERSUS} needs --cilium DIR")
    for unknown in set(names) - {*BENCHMARKS, VERSUS}:
        parser.error(f"unknown benchmark {unknown!r}; choose from {', '.join(BENCHMARKS)}")
    if failed := [name for name in names if not record(name, *further.get(name, ()))]:
        failed += further[VERSUS] if VERSUS in failed else ()
        sys.exit(f"repeat the failed benchmarks: python -m bench.performance.record {' '.join(failed)}")


if __name__ == "__main__":
    main()
