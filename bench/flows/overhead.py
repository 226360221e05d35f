"""Measures how much flow observability slows traffic, on three nodes in short interleaved rounds.

Each node has two pods. The first node has observability off as far as possible: it emits no traces,
and only counts events. The other two use the defaults, and the third also has a subscriber. Rates
are per second of the traffic's own CPU time. ``flows.*.agent.percent`` is the agents' additional
CPU use.
"""

import sys
import time
from collections.abc import Iterator
from itertools import cycle, islice, permutations
from typing import Final

from bench.flows.subscriber import subscribed
from bench.report import Figure, summarize
from bench.traffic import TrafficPath, compiled_generator
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.procfs import cpu_seconds

OFF: Final = {"trace-seconds": "0", "distinct-flows": "0", "recent-flows": "0", "flow-metrics-enabled": "false"}
NODES: Final = {"off": "node1", "off_on": "node2", "subscribed": "node3"}
TURN_SECONDS: Final = 0.1


def measure(quick: bool) -> Iterator[Figure]:
    """Yield the figures."""
    cluster = LocalCluster.up("bench-flows", hubble={})
    try:
        cluster.restart("agent/node1", settings=OFF)
        ways = {name: _way(cluster, node) for name, node in NODES.items()}
        pids = {name: cluster.process(f"agent/{node}").pid for name, node in NODES.items()}
        with compiled_generator() as generator, subscribed(cluster, node_name=["node3"]) as heard:
            for mode, rounds in {"rr": 6}.items() if quick else {"rr": 120, "crr": 12}.items():
                print(f"{rounds} rounds of {mode}", file=sys.stderr)
                before, began = {name: cpu_seconds(pid) for name, pid in pids.items()}, time.monotonic()
                orders = islice(cycle(permutations(NODES)), rounds)
                rates = [
                    {name: generator.run(mode, ways[name], TURN_SECONDS).per_second for name in order}
                    for order in orders
                ]
                for name in ("off_on", "subscribed"):
                    yield summarize(f"flows.{mode}.{name}.ratio", "ratio", [each[name] / each["off"] for each in rates])
                for name, pid in pids.items():
                    share = (cpu_seconds(pid) - before[name]) / (time.monotonic() - began)
                    yield summarize(
                        f"flows.{mode}.{name.removeprefix('off_')}.agent.percent", "% of core", [100 * share]
                    )
            assert heard.flows, "the subscriber received no flows"
    finally:
        cluster.down()


def _way(cluster: LocalCluster, node: str) -> TrafficPath:
    client, server = (cluster.pod(node, "bench", f"{role}-{node}", {"role": role}) for role in ("client", "server"))
    return TrafficPath(netns_path(client.network), netns_path(server.network), server.ipv4)
