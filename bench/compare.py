"""Compares this source tree's benchmark results with those of an earlier git revision.

Run ``python -m bench.compare REVISION [BENCHMARK ...] [--rounds N] [--json]``. The benchmarks are
listed in :data:`SCRIPTS`. The two trees alternate, and a round takes up to four minutes per tree.

The earlier tree is built in a temporary directory, and uses this environment's packages. Each round
gives a ratio: this tree's figure divided by the earlier one. The output has the median, minimum and
maximum. Above 1 is better for a rate, and below 1 is better for a time or a size.
"""

import argparse
import os
import signal
import subprocess
import sys
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import Final

import msgspec

from bench.report import Figure, report, summarize
from laboratory.programs.former_tree import ROOT, former_tree

SCRIPTS: Final[Mapping[str, str]] = MappingProxyType(
    {
        "programs": "from bench.programs import measure_programs as m; figures = m(30)",
        "endpoint": "from bench.endpoint import *\nfigures = []\nwith own_cluster() as cluster:\n"
        "    figures += measure_policy(cluster) + measure_endpoints(cluster)",
        "resolution": "import time\ntime.perf_counter = time.process_time\nfrom bench.policy_scale import measure\n"
        "figures = []\nmeasure(type('Pipe', (), {'send': figures.extend}))",
        "policy": "from bench.policy_nodes import measure_nodes\nfigures = measure_nodes()",
        **{
            f"flows.{part}": f"from bench.flows.{part} import measure\nfigures = measure(False)"
            for part in ("pipeline", "overhead", "history")
        },
        "flows.drops": "from functools import partial\nfrom bench.flows import pipeline\n"
        "pipeline.subscribed = partial(pipeline.subscribed, event_type=[{'type': 1}])\n"
        "figures = pipeline.measure(False)",
    }
)
"""For each benchmark, Python code that runs in either tree and sets the variable ``figures``.

``resolution`` does no I/O, so it measures CPU time, which other processes disturb less.
``flows.drops`` is ``flows.pipeline`` with a subscriber to drops only, which receives one message
per packet in every revision.
"""
PRINT: Final = "\nfrom bench.report import report\nreport(figures, as_json=True)"


def run_benchmark(tree: Path, script: str) -> dict[str, float]:
    """Run a benchmark in a tree and return its figures by name.

    Raises:
        subprocess.CalledProcessError: The benchmark failed; its error is on stderr.
    """
    command = [sys.executable, "-c", script + PRINT]
    environment = os.environ | {"PYTHONPATH": str(tree)}
    with subprocess.Popen(
        command, cwd=tree, env=environment, stdout=subprocess.PIPE, start_new_session=True
    ) as benchmark:
        try:
            output, _ = benchmark.communicate()
        except KeyboardInterrupt:  # forward it to the child's session, so that it cleans up
            os.killpg(benchmark.pid, signal.SIGINT)
            benchmark.communicate()
            raise
    if benchmark.returncode:
        raise subprocess.CalledProcessError(benchmark.returncode, command)
    figures = [msgspec.json.decode(line, type=Figure) for line in output.splitlines()]
    return {figure.name: figure.value for figure in figures}


def quotients(ours: Sequence[Mapping[str, float]], former: Sequence[Mapping[str, float]]) -> list[Figure]:
    """Return the per-round ratios of each figure that both trees report."""
    samples: dict[str, list[float]] = defaultdict(list)
    for one, other in zip(ours, former, strict=False):  # an interrupted round has one side only
        for name in one.keys() & other.keys():
            if other[name]:
                samples[name].append(one[name] / other[name])
    return [summarize(f"{name}.former_ratio", "ratio", samples[name]) for name in sorted(samples)]


def compare(former: Path, names: Sequence[str], rounds: int) -> list[Figure]:
    """Run the benchmarks in both trees alternately. Ctrl-C returns the results so far."""
    figures: list[Figure] = []
    for name in names:
        sides: dict[Path, list[dict[str, float]]] = {ROOT: [], former: []}
        try:
            for number in range(rounds):
                for tree in sorted(sides, reverse=number % 2 == 0):
                    whose = "former" if tree == former else "ours"
                    print(f"{name}: round {number + 1} of {rounds}, {whose}", file=sys.stderr, flush=True)
                    sides[tree].append(run_benchmark(tree, SCRIPTS[name]))
        except KeyboardInterrupt:
            return [*figures, *quotients(sides[ROOT], sides[former])]
        figures += quotients(sides[ROOT], sides[former])
    return figures


def main() -> None:
    """Compare and print."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else None)
    parser.add_argument("revision", help="git revision to compare with")
    parser.add_argument("benchmarks", nargs="*", metavar="BENCHMARK", help=", ".join(SCRIPTS))
    parser.add_argument("--rounds", type=int, default=3, help="runs of each tree (default: %(default)s)")
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    arguments = parser.parse_args()
    unknown = [name for name in arguments.benchmarks if name not in SCRIPTS]
    if unknown:
        parser.error(f"no benchmark {unknown[0]!r}; there are {', '.join(SCRIPTS)}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with former_tree(arguments.revision) as former:
        report(compare(former, arguments.benchmarks or list(SCRIPTS), arguments.rounds), as_json=arguments.json)


if __name__ == "__main__":
    main()
