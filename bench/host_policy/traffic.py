"""Compares the traffic of three nodes: one with a host policy, one with nftables, and an open one.

All nodes run an agent with the same settings, so they differ only in their firewall.
"""

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Final

from bench.datapath import ratio
from bench.host_policy.checks import check_verdicts, count_host_programs
from bench.host_policy.rules import host_policy, nftables_rules
from bench.report import Figure, summarize
from bench.traffic import Sample, TrafficPath, compiled_generator
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.machine import Machine
from laboratory.faults.firewalls import set_firewall
from laboratory.policies import Policies
from laboratory.rounds import Rounds

ROUNDS: Final = 288
"""Rounds of inbound traffic. The other paths get a third."""
SECONDS: Final = 0.015
"""Turns are short, because the speed of a shared CPU changes within a tenth of a second."""
NODES: Final = {"policy": "node1", "open": "node2", "nftables": "node3"}
PEER_NODE: Final = "node4"
INBOUND: Final = "host_policy"


def measure_traffic(turns: Rounds, rounds: int) -> Iterator[Figure]:
    """Yield the figures of each path, and check the firewalls before and afterwards."""
    with compiled_generator() as generator, _run_cluster() as cluster:
        paths = _build_paths(cluster)
        set_firewall(cluster.layout.namespace(NODES["nftables"]), nftables_rules())
        Policies(cluster).apply(host_policy(NODES["policy"]))
        _check_nodes(cluster)
        for prefix, sides in paths.items():
            samples = {}
            for mode in ("rr", "crr"):
                runs = {
                    side: partial(generator.run, mode, path, SECONDS, shares_cpu=True) for side, path in sides.items()
                }
                samples[mode] = turns.take(f"{prefix}.{mode}", runs, rounds if prefix == INBOUND else rounds // 3)
            yield from compare_sides(prefix, samples)
        for side, count in _check_nodes(cluster).items():
            yield summarize(f"host_policy.{side}.programs", "programs", [count])


def compare_sides(prefix: str, samples: Mapping[str, Mapping[str, list[Sample]]]) -> Iterator[Figure]:
    """Yield the rates and ratios of one path, from its samples by mode and side."""
    over_nftables = []
    for mode, sides in samples.items():
        for side, runs in sides.items():
            yield summarize(f"{prefix}.{mode}.{side}.per_s", "/s", [each.per_second for each in runs])
        yield ratio(f"{prefix}.{mode}.ratio", sides["policy"], sides["open"])
        if "nftables" in sides:
            yield ratio(f"{prefix}.nftables.{mode}.ratio", sides["policy"], sides["nftables"])
            over_nftables.append(ratio(f"{prefix}.nftables.ratio", sides["policy"], sides["nftables"]))
    if over_nftables:
        yield min(over_nftables, key=lambda figure: figure.value)


@contextmanager
def _run_cluster() -> Iterator[LocalCluster]:
    switch = {"host-firewall": "true"}
    cluster = LocalCluster.up(
        f"bench-{os.getpid()}",
        nodes=len(NODES) + 1,
        external_host=True,
        agent_settings=switch | {"maps-conntrack": str(1 << 19), "maps-nat": str(1 << 19)},
        service_settings={"policy": switch},
    )
    try:
        yield cluster
    finally:
        cluster.down()


def _build_paths(cluster: LocalCluster) -> dict[str, dict[str, TrafficPath]]:
    """Create the pods, and return the paths by the prefix of their figures and by side."""

    def add_pod(node: str, app: str) -> Machine:
        return cluster.pod(node, "bench", f"{app}-{node}", {"app": app})

    def path(client: Machine, server: Machine) -> TrafficPath:
        return TrafficPath(netns_path(client.network), netns_path(server.network), server.ipv4)

    world, remote = cluster.external_host(), add_pod(PEER_NODE, "server")
    hosts = {side: cluster.host(node) for side, node in NODES.items()}
    pods = {side: add_pod(NODES[side], "client") for side in ("policy", "open")}
    return {
        INBOUND: {side: path(world, host) for side, host in hosts.items()},
        "host_policy.outbound": {side: path(host, world) for side, host in hosts.items()},
        "host_policy.pods.local": {side: path(pod, add_pod(NODES[side], "server")) for side, pod in pods.items()},
        "host_policy.pods.remote": {side: path(pod, remote) for side, pod in pods.items()},
        "host_policy.pods.world": {side: path(pod, world) for side, pod in pods.items()},
    }


def _check_nodes(cluster: LocalCluster) -> dict[str, int]:
    """Check each side's verdicts and attachments, and return its number of firewall programs."""
    counts = {}
    for side, node in NODES.items():
        check_verdicts(cluster.host(node), cluster.external_host(), has_firewall=side != "open")
        counts[side] = count_host_programs(cluster.host(node))
        if bool(counts[side]) != (side == "policy"):
            raise RuntimeError(f"{node}, the {side} node, has {counts[side]} programs of the host firewall attached")
    return counts
