"""Sets up Cilia's side of the traffic benchmarks: two nodes with real agents, pods and policies."""

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from bench.traffic import FLOW_PORTS, PORT, TrafficPath
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.pod import Pod
from cilia.contracts.agent import EndpointPolicy
from laboratory.policies import Policies

ENTRIES: Final = (10, 1000, 10000)
"""Ports in a server's policy, of which traffic uses one; nftables gets as many rules."""
FLOW_ENTRIES: Final = 1 << 19
"""Conntrack capacity, large enough for the ``flows`` benchmark to fit in the client's quota."""
PORTS_OF_A_RULE: Final = 40
"""The maximum that one ``toPorts`` entry may list."""
CLIENT_POLICY: Final = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {{name: client, namespace: bench}}
spec:
  endpointSelector: {{matchLabels: {{app: client}}}}
  egress:
  - toEndpoints: [{{matchLabels: {{tier: server}}}}]
    toPorts:
    - ports:
      - {{port: "{port}", protocol: TCP}}
      - {{port: "{port}", endPort: {last}, protocol: UDP}}
"""
SERVER_POLICY: Final = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {{name: server-{count}, namespace: bench}}
spec:
  endpointSelector: {{matchLabels: {{ports: "{count}"}}}}
  ingress:
  - fromEndpoints: [{{matchLabels: {{app: client}}}}]
    toPorts:
    - ports:
      - {{port: "{port}", endPort: {last}, protocol: UDP}}
"""


@dataclass(frozen=True, slots=True)
class Ours:
    """A client, a server on its node for each policy size in ENTRIES, and one on another node."""

    cluster: LocalCluster
    client: Pod
    local: dict[int, Pod]
    remote: Pod

    def way(self, server: Pod) -> TrafficPath:
        """Return how traffic gets from the client to a server."""
        return TrafficPath(netns_path(self.client.network), netns_path(server.network), server.ipv4)


class WrongPolicy(Exception):
    """The policy map does not have the number of entries that the benchmark expects."""

    def __init__(self, pod: Pod, wanted: int, found: int) -> None:
        super().__init__(f"{pod.name} has {found} entries for TCP in force instead of {wanted}")


@contextmanager
def our_cluster() -> Iterator[Ours]:
    """Run two nodes during the block, with policies on the client and the servers."""
    cluster = LocalCluster.up(f"bench-{os.getpid()}", nodes=2, agent_settings={"maps-conntrack": str(FLOW_ENTRIES)})
    try:
        client = cluster.pod("node1", "bench", "client", {"app": "client"})
        local = {count: _server(cluster, "node1", count) for count in ENTRIES}
        remote = _server(cluster, "node2", ENTRIES[0], "remote-")
        policies = Policies(cluster)
        policies.apply(CLIENT_POLICY.format(port=PORT, last=PORT + FLOW_PORTS - 1))
        for count, pod in local.items():
            policies.apply(server_policy(count))
            _check(cluster, pod, count)
        yield Ours(cluster, client, local, remote)
    finally:
        cluster.down()


def ports(count: int) -> Sequence[int]:
    """Return ``count`` non-adjacent ports, with the servers' port in the middle."""
    return range(PORT - 3 * (count // 2), PORT + 3 * (count - count // 2), 3)


def server_policy(count: int) -> str:
    """Return a policy that lists ``count`` separate TCP ports."""
    lines = [SERVER_POLICY.format(count=count, port=PORT, last=PORT + FLOW_PORTS - 1)]
    for number, port in enumerate(ports(count)):
        if number % PORTS_OF_A_RULE == 0:
            lines.append("    - ports:\n")
        lines.append(f'      - {{port: "{port}", protocol: TCP}}\n')
    return "".join(lines)


def _server(cluster: LocalCluster, node: str, count: int, prefix: str = "") -> Pod:
    return cluster.pod(node, "bench", f"{prefix}server-{count}", {"tier": "server", "ports": str(count)})


def _check(cluster: LocalCluster, pod: Pod, count: int) -> None:
    held = cluster.agent_call(pod.node, "policy-get", pod.reference, EndpointPolicy)
    found = sum(rule.key.protocol == 6 for rule in held.rules)
    if found != count:
        raise WrongPolicy(pod, count, found)
