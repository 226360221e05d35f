"""Measures connections per second from several clients through several Services, on one node.

Each connection picks one of four client pods and one of four Services. Each Service has two of four
server pods as its backends, and a policy applies at both ends. The same clients also connect
directly to the four servers.
"""

import os
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from bench.beside import FORMER
from bench.datapath import ratio, transactions
from bench.ours import FLOW_ENTRIES
from bench.report import Figure
from bench.services.population import PORT, Numbered
from bench.services.scale import fill
from bench.traffic import TrafficPath, compiled_generator
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from laboratory.balancing.manifests import NAMESPACE
from laboratory.policies import Policies
from laboratory.rounds import Rounds

PODS: Final = 4
SECONDS: Final = 0.3
POLICY: Final = f"""
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {{name: connections, namespace: {NAMESPACE}}}
specs:
- endpointSelector: {{matchLabels: {{app: client}}}}
  egress:
  - toEndpoints: [{{matchLabels: {{app: server}}}}]
    toPorts: [{{ports: [{{port: "{PORT}", protocol: TCP}}]}}]
- endpointSelector: {{matchLabels: {{app: server}}}}
  ingress:
  - fromEndpoints: [{{matchLabels: {{app: client}}}}]
    toPorts: [{{ports: [{{port: "{PORT}", protocol: TCP}}]}}]
"""


def measure_connections(turns: Rounds, rounds: int, former: Path | None = None) -> Iterator[Figure]:
    """Measure in interleaved rounds. With ``former``, a second node runs the agent of that tree."""
    with ExitStack() as stack:
        generator = stack.enter_context(compiled_generator())
        settings = {"maps-conntrack": str(FLOW_ENTRIES)}
        cluster = LocalCluster.up(f"bench-{os.getpid()}", nodes=2 if former else 1, agent_settings=settings)
        stack.callback(cluster.down)
        ways = _populate(cluster, "node1", first_service=0)
        if former:
            cluster.kill("agent/node2")
            cluster.start("agent/node2", prefix=("env", f"PYTHONPATH={former}"))
            ways |= {FORMER + name: way for name, way in _populate(cluster, "node2", first_service=PODS).items()}
        Policies(cluster).apply(POLICY)
        runs = {name: partial(generator.run, "many", way, SECONDS) for name, way in ways.items()}
        samples = turns.take("connections of several clients", runs, rounds)
    yield from transactions("crr", {f"services.many.{name}": each for name, each in samples.items()})
    yield ratio("services.many.crr.ratio", samples["service"], samples["direct"])
    for name in ("service", "direct") if former else ():
        yield ratio(f"services.many.{name}.crr.former_ratio", samples[name], samples[FORMER + name])


def _populate(cluster: LocalCluster, node: str, first_service: int) -> dict[str, TrafficPath]:
    clients, servers = (
        [cluster.pod(node, NAMESPACE, f"{app}-{node}-{number}", {"app": app}) for number in range(PODS)]
        for app in ("client", "server")
    )
    services = [Numbered(first_service + at, (servers[at - 1].ipv4, servers[at].ipv4)) for at in range(PODS)]
    fill(cluster, services)
    sources, destinations = ([netns_path(pod.network) for pod in pods] for pods in (clients, servers))
    return {
        "service": TrafficPath.of_many(sources, destinations, (each.address for each in services), PORT),
        "direct": TrafficPath.of_many(sources, destinations, (pod.ipv4 for pod in servers), PORT),
    }
