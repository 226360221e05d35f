"""Measures how long ``cilia`` commands take, from process start to exit.

The cluster is that of the manual's quick start: three nodes, TLS and the policies of examples/shop.
It has 12 real pods at first, and then 1,000. Each round also times an empty Python program. For
comparison, the benchmark times importing the CLI libraries that are installed
(``pip install click typer``).
"""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from bench.report import Figure, report_until_interrupted, summarize
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.runtime.files.resources import EXAMPLES

NAME: Final = "bench-cli"
CILIA: Final = str(Path(sys.executable).with_name("cilia"))
PYTHON: Final = (sys.executable, "-c", "")
ASKING: Final = {"endpoint_list": ("endpoint", "list"), "status": ("status",), "policy_list": ("policy", "list")}
FEW: Final = 12
WORKLOADS: Final = 100


def run(command: Sequence[str]) -> float:
    """Return a command's duration in ms. Bytecode caching is on, as in a pip installation."""
    environment = os.environ | {"CILIA_CLUSTER": NAME, "PYTHONDONTWRITEBYTECODE": ""}
    started = time.perf_counter()
    subprocess.run(command, capture_output=True, check=True, env=environment)
    return (time.perf_counter() - started) * 1e3


def in_turns(commands: Mapping[str, Sequence[str]], rounds: int) -> Iterator[Figure]:
    """Yield the time of each command, and its ratio to an empty Python's of the same round."""
    _, *times = [(run(PYTHON), {name: run(each) for name, each in commands.items()}) for _ in range(rounds + 1)]
    for name in commands:
        yield summarize(f"cli.{name}.ms", "ms", [taken[name] for _, taken in times])
        yield summarize(f"cli.{name}.to_python.ratio", "ratio", [taken[name] / empty for empty, taken in times])


def measure(rounds: int, many: int) -> Iterator[Figure]:
    """Yield all figures."""
    libraries = filter(find_spec, ("argparse", "click", "typer"))
    imports = {f"import_{name}": (sys.executable, "-c", f"import {name}") for name in libraries}
    yield from in_turns({"help": (CILIA, "--help"), **imports}, rounds)
    cluster = LocalCluster.up(NAME, nodes=3, secure=True, bars_hub=True)
    try:
        run((CILIA, "policy", "apply", "-f", str(EXAMPLES / "shop")))
        for numbers, suffix in ((range(FEW), ""), (range(FEW, many), f".{many}_endpoints")):
            print(f"connecting {numbers.stop:,} pods", file=sys.stderr)
            for number in numbers:
                cluster.pod(f"node{number % 3 + 1}", "shop", f"pod-{number}", {"app": f"app{number % WORKLOADS}"})
            run((CILIA, "status", "--wait"))
            yield from in_turns({name + suffix: (CILIA, *words) for name, words in ASKING.items()}, rounds)
    finally:
        cluster.down()


def main() -> int:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--json", action="store_true", help="print one JSON object per figure")
    parser.add_argument("--quick", action="store_true", help="run 5 rounds, with at most 100 pods")
    arguments = parser.parse_args()
    return report_until_interrupted(measure(5, 100) if arguments.quick else measure(21, 1000), as_json=arguments.json)


if __name__ == "__main__":
    sys.exit(main())
