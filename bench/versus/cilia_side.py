"""Cilia's side of the comparison. docs/performance/cilium.md explains the settings."""

import os
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Final

from bench.idle.clusters import find_processes
from bench.versus.side import FAR, NEAR, NODES, PolicyWriter, Side, node_cgroups
from cilia import find_commit
from cilia.bus import BusConfig, connect_bus
from cilia.cli.localcluster import agent_client, processes
from cilia.cli.localcluster.cluster import STARTUP_SECONDS, LocalCluster
from cilia.cli.localcluster.health import wait_until_healthy
from cilia.cli.localcluster.layout import Families, netns_path
from cilia.contracts.agent import AGENT_ENDPOINT_RELABEL, EndpointReference, RelabelEndpoint
from cilia.contracts.policies import ApplyPolicies, PoliciesChanged
from laboratory.balancing.control import Services, text_of
from laboratory.balancing.manifests import NAMESPACE, Manifest
from laboratory.runtimes.plugin import Plugin, cilia_cni

SETTINGS: Final = {"balancer-sockets": "pods", "health-period-seconds": "0", "health-endpoint": "false"}


class Cilia(Side):
    """A local cluster whose control plane is one process."""

    name = "cilia"

    def __init__(self, cluster: LocalCluster, cgroups: Mapping[str, Path]) -> None:
        super().__init__(cluster.layout, cgroups)
        self.new_pod_labels = {"app": "new"}
        self._cluster = cluster

    def describe(self) -> str:
        """Return the commit."""
        return f"Cilia {find_commit()}"

    def plugin(self, node: str) -> Plugin:
        """Return the plugin behind nsenter, because Cilium's plugin has to pay for that too."""
        plugin = cilia_cni(self.layout, node)
        plugin.configuration |= {"namespace": NAMESPACE, "labels": self.new_pod_labels}
        plugin.prefix = ("nsenter", f"--net={netns_path(self.layout.namespace(node))}")
        return plugin

    def label(self, node: str, container: str, address: str, labels: dict[str, str]) -> None:
        """Relabel the pod through its agent."""
        request = RelabelEndpoint(EndpointReference(namespace=NAMESPACE, name=container), labels, {})
        agent_client.call(self.layout.agent_socket(node), AGENT_ENDPOINT_RELABEL, request)

    @asynccontextmanager
    async def policy_writer(self) -> AsyncIterator[PolicyWriter]:
        """Send policies to the policy component, which stores them in etcd."""
        async with connect_bus(BusConfig(urls=(self.layout.nats,)), cluster=self.layout.name, name="bench") as bus:

            async def write(policy: Manifest) -> None:
                subject = bus.subjects.request("policy", "apply")
                await bus.request(subject, ApplyPolicies(text_of(policy)), PoliciesChanged, timeout=30.0)

            yield write

    def write_services(self, services: Sequence[Manifest], slices: Sequence[Manifest]) -> None:
        """Send the objects to the loadbalancer component."""
        Services(self._cluster).apply(*services, *slices)

    def stop_agent(self, node: str) -> None:
        """Stop a node's agent."""
        processes.terminate([self._cluster.process(f"agent/{node}")], grace_seconds=10)

    def start_agent(self, node: str) -> None:
        """Start a node's agent, with its socket hooks on the node's cgroup."""
        self._cluster.start(f"agent/{node}", wait=False, settings={"balancer-cgroup": str(self.cgroups[node])})

    def wait_until_ready(self) -> None:
        """Wait until all processes are healthy."""
        wait_until_healthy(self.layout, self._cluster.state.processes, timeout_seconds=STARTUP_SECONDS)

    def find_processes(self) -> dict[int, str]:
        """Return etcd, NATS, the control plane, the agents, and their child processes."""
        return find_processes(self.layout.name)

    def pin_directories(self) -> list[Path]:
        """Return the cluster's directory on the machine's BPF file system."""
        return [self.layout.pins]


@contextmanager
def run_cilia() -> Iterator[Side]:
    """Run Cilia for the block."""
    name = f"versus-{os.getpid()}"
    with node_cgroups(name) as cgroups:
        settings = SETTINGS | {"balancer-cgroup": str(cgroups[NEAR])}
        cluster = LocalCluster.up(
            name, nodes=len(NODES), single_process=True, families=Families.IPV4, agent_settings=settings
        )
        try:
            side = Cilia(cluster, cgroups)
            side.stop_agent(FAR)  # it started with the other node's cgroup
            side.start_agent(FAR)
            side.wait_until_ready()
            yield side
        finally:
            cluster.down()
