"""Compares the time of CNI ADD and DEL between Cilia and Debian's bridge plugin with host-local.

Run ``python -m bench.cni [--json]``. The plugins are called alternately in the same node's network
namespace, as a container runtime would call them.
"""

import os
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import Final

from bench.report import Figure, report, summarize
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.namespaces import create_namespace, delete_namespace
from laboratory.runtimes.plugin import DEBIANS, Plugin, cilia_cni

ROUNDS: Final = 100
WARM: Final = 5
"""Warm-up rounds, whose samples are discarded."""
PARALLEL: Final = 8
SETTLE_SECONDS: Final = 0.05
"""Delay after each DEL. Cilia cleans up after it responds, which must not slow the other plugin."""
NODE: Final = "node1"
LABELS: Final = {"labels": {"app": "web"}}


def main() -> int:
    """Measure and print."""
    if not (DEBIANS / "bridge").exists():
        print("bench.cni: Debian's containernetworking-plugins is not installed", file=sys.stderr)
        return 1
    cluster = LocalCluster.up(f"bench-cni-{os.getpid()}", nodes=1)
    try:
        with tempfile.TemporaryDirectory() as directory, namespaces(cluster) as spaces:
            ours = cilia_cni(cluster.layout, NODE)
            report(measure({"cilia": ours, "bridge": bridge(cluster, Path(directory))}, spaces))
    finally:
        cluster.down()
    return 0


def bridge(cluster: LocalCluster, directory: Path) -> Plugin:
    """Return Debian's bridge plugin with host-local."""
    ipam = {"type": "host-local", "subnet": "10.99.0.0/16", "dataDir": str(directory)}
    settings = {"bridge": "plain0", "isGateway": True, "ipam": ipam}
    return Plugin(DEBIANS / "bridge", settings, cluster.layout.namespace(NODE))


@contextmanager
def namespaces(cluster: LocalCluster) -> Iterator[list[str]]:
    """Create the containers' network namespaces, and delete them after the block."""
    names = [cluster.layout.pod_namespace("bench", f"c{number}") for number in range(ROUNDS + 1)]
    try:
        for name in names:
            create_namespace(name)
        yield names
    finally:
        for name in names:
            delete_namespace(name)


def measure(plugins: Mapping[str, Plugin], spaces: list[str]) -> Iterator[Figure]:
    """Yield the latency of ADD and DEL, and the rate of concurrent ADDs."""
    # Keep one container connected, because the first container of an identity waits for its policy.
    *spaces, resident = spaces
    timed(plugins["cilia"], "ADD", "resident", resident)
    added: dict[str, list[float]] = {name: [] for name in plugins}
    deleted: dict[str, list[float]] = {name: [] for name in plugins}
    for number in range(WARM + ROUNDS):
        for name, plugin in plugins.items():
            netns = spaces[number % len(spaces)]
            added[name].append(timed(plugin, "ADD", f"{name}{number}", netns))
            deleted[name].append(timed(plugin, "DEL", f"{name}{number}", netns))
            time.sleep(SETTLE_SECONDS)
    for command, samples in (("add", added), ("del", deleted)):
        counted = {name: each[WARM:] for name, each in samples.items()}
        yield summarize(f"cni.{command}.ms", "ms", counted["cilia"])
        yield summarize(f"cni.{command}.of_bridge.ms", "ms", counted["bridge"])
        ratio = median(counted["cilia"]) / median(counted["bridge"])
        yield Figure(name=f"cni.{command}.bridge.ratio", value=ratio, unit="ratio", low=ratio, high=ratio, n=ROUNDS)
    rates: dict[str, list[float]] = {name: [] for name in plugins}
    for turn in range(3):
        for name, plugin in plugins.items():
            rates[name].append(rate(plugin, f"{name}-p{turn}-", spaces))
    yield summarize("cni.add.parallel.per_s", "/s", rates["cilia"])
    yield summarize("cni.add.parallel.of_bridge.per_s", "/s", rates["bridge"])


def timed(plugin: Plugin, command: str, container: str, netns: str) -> float:
    """Call a plugin and return the milliseconds that it took."""
    started = time.perf_counter()
    answer = plugin.call(command, container, netns, configuration=LABELS)
    milliseconds = (time.perf_counter() - started) * 1e3
    assert answer.status == 0, answer.output
    return milliseconds


def rate(plugin: Plugin, prefix: str, spaces: list[str]) -> float:
    """Add a container to each namespace, several at a time; return how many came up in a second."""
    with ThreadPoolExecutor(PARALLEL) as threads:
        started = time.perf_counter()
        list(threads.map(lambda netns: timed(plugin, "ADD", prefix + netns, netns), spaces))
        seconds = time.perf_counter() - started
        list(threads.map(lambda netns: timed(plugin, "DEL", prefix + netns, netns), spaces))
    return len(spaces) / seconds


if __name__ == "__main__":
    sys.exit(main())
