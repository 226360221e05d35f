"""Compares traffic to a pod in another cluster with traffic to another node of the same cluster.

Real packets cross two local clusters, and both servers have a policy. In this setup, the path to
the other cluster has one more link and bridge, whose cost is included in the ratio.
"""

import os
from collections.abc import Iterator
from typing import Final

from bench.datapath import ratio, runs
from bench.mesh.cluster import OF_CLIENTS
from bench.mesh.progress import tell
from bench.report import Figure, summarize
from bench.scale.population import PROBES
from bench.traffic import TrafficPath, compiled_generator
from cilia.cli.localcluster.layout import netns_path
from laboratory.mesh import LocalMesh
from laboratory.policies import Policies
from laboratory.rounds import Rounds

NAMES: Final = {"rr": "mesh.datapath", "crr": "mesh.datapath.connections", "stream": "mesh.datapath.stream"}


def measure_datapath(rounds: int) -> Iterator[Figure]:
    """Yield the rate across clusters divided by that within one; 1 is the same cost."""
    tell("two clusters start in network namespaces")
    mesh, turns = LocalMesh.up([f"bench-{os.getpid()}-{each}" for each in "ab"], secure=False, forks=False), Rounds()
    try:
        client, ways = mesh.clusters[0].pod("node1", PROBES, "client", {"app": "client"}), {}
        for name, cluster in zip(("within", "across"), mesh.clusters, strict=True):
            server = cluster.pod("node2", PROBES, "server", {"spread": "yes"})
            Policies(cluster).apply(OF_CLIENTS)
            ways[name] = TrafficPath(netns_path(client.network), netns_path(server.network), server.ipv4)
        with compiled_generator() as generator:
            for mode, name in NAMES.items():
                samples = turns.take(name, runs(generator, mode, ways), rounds)
                yield ratio(f"{name}.ratio", samples["across"], samples["within"])
                for way, taken in samples.items() if mode == "rr" else ():
                    yield summarize(f"{name}.{way}.per_s", "1/s", [each.per_second for each in taken])
    finally:
        mesh.down()
