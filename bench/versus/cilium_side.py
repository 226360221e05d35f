"""Cilium's side of the comparison. docs/performance/cilium.md explains the settings."""

import json
import os
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from typing import Final

from bench.versus.side import NEAR, NODES, NotComparable, PolicyWriter, Side, node_cgroups
from laboratory.balancing.manifests import NAMESPACE, Manifest
from laboratory.cilium.cluster import CiliumCluster, cilium_cluster
from laboratory.cilium.node import CiliumFailed
from laboratory.runtimes.plugin import Plugin

BIG_TCP: Final = "enable-ipv4-big-tcp"
_UNLIMITED: Final = "rate-limit:1000/s,rate-burst:1000,auto-adjust:false"
SETTINGS: Final = {
    "routing-mode": "tunnel",
    "tunnel-protocol": "vxlan",
    # Speed.
    "kube-proxy-replacement": "true",
    "bpf-lb-sock": "true",
    "enable-bpf-masquerade": "true",
    "datapath-mode": "auto",
    BIG_TCP: "true",
    "enable-bpf-clock-probe": "true",
    "bpf-distributed-lru": "true",
    "policy-accounting": "false",
    "api-rate-limit": json.dumps({f"endpoint-{call}": _UNLIMITED for call in ("create", "patch", "get", "list")}),
    # Flow events, at most as many as Cilia reports.
    "enable-hubble": "true",
    "monitor-aggregation": "medium",
    "bpf-events-default-rate-limit": "500",
    "bpf-events-default-burst-limit": "2000",
    "trace-sock": "false",
    # The Helm chart's value, which saves memory.
    "preallocate-bpf-maps": "false",
    # A new pod has no cluster label, and policies have to select it.
    "policy-default-local-cluster": "false",
}


class Cilium(Side):
    """Two agents and etcd."""

    name = "cilium"

    def __init__(self, cluster: CiliumCluster, cgroups: Mapping[str, Path]) -> None:
        super().__init__(cluster.layout, cgroups)
        self.new_pod_labels = {"reserved:init": ""}
        self._etcd, self._nodes = cluster.etcd, cluster.nodes
        self._settings = dict(SETTINGS)

    def start(self) -> None:
        """Start all agents, without BIG TCP if Cilium refuses it on this kernel.

        Raises:
            NotComparable: An agent has fallen back to a slower mode.
        """
        try:
            self._start_agents()
        except CiliumFailed as error:
            if "BIG TCP in tunneling mode" not in str(error):
                raise
            self._settings[BIG_TCP] = "false"
            self._start_agents()
        for node in self._nodes.values():
            status = node.call("GET", "healthz")
            features = {
                "BPF host routing": status["routing"]["intra-host-routing-mode"] == "BPF",
                "BPF masquerading": status["masquerading"]["mode"] == "BPF",
                "socket load balancing": status["kube-proxy-replacement"]["features"]["socketLB"].get("enabled"),
            }
            if missing := [name for name, is_on in features.items() if not is_on]:
                raise NotComparable(self, f"these features are off: {', '.join(missing)}")

    def _start_agents(self) -> None:
        for node in self._nodes:
            self.stop_agent(node)
            self.start_agent(node)
        self.wait_until_ready()

    def describe(self) -> str:
        """Return the version, the kind of the pods' devices, and the state of BIG TCP."""
        status = self._nodes[NEAR].call("GET", "healthz")
        big_tcp = "on" if status["ipv4-big-tcp"].get("enabled") else "off"
        return f"Cilium {status['cilium']['msg']}, {status['datapath-mode']}, BIG TCP {big_tcp}"

    def plugin(self, node: str) -> Plugin:
        """Return cilium-cni."""
        return self._nodes[node].plugin

    def label(self, node: str, container: str, address: str, labels: dict[str, str]) -> None:
        """Relabel the pod through its agent."""
        self._nodes[node].label(address, NAMESPACE, labels)

    @asynccontextmanager
    async def policy_writer(self) -> AsyncIterator[PolicyWriter]:
        """Write policies into each agent's directory, on the subjects' node first."""

        async def write(policy: Manifest) -> None:
            for node in reversed(NODES):
                self._nodes[node].write_policy(policy)

        yield write

    def write_services(self, services: Sequence[Manifest], slices: Sequence[Manifest]) -> None:
        """Write the objects into the file that each agent watches."""
        for node in self._nodes.values():
            node.write_services(services, slices)

    def stop_agent(self, node: str) -> None:
        """Stop a node's agent."""
        self._nodes[node].stop()

    def start_agent(self, node: str) -> None:
        """Start a node's agent."""
        self._nodes[node].start(self._settings | {"ipv4-range": f"10.244.{NODES.index(node)}.0/24"})

    def wait_until_ready(self) -> None:
        """Wait until all endpoints are ready."""
        for node in self._nodes.values():
            node.wait_until_ready()

    def find_processes(self) -> dict[int, str]:
        """Return etcd and the agents."""
        return {self._etcd.pid: "etcd"} | {node.agent.pid: "agent" for node in self._nodes.values()}

    def pin_directories(self) -> list[Path]:
        """Return each node's BPF file system."""
        return [node.root / "sys/fs/bpf" for node in self._nodes.values()]


@contextmanager
def run_cilium(programs: Path) -> Iterator[Side]:
    """Run Cilium from a directory of its programs for the block."""
    name = f"versus-{os.getpid()}-cilium"
    with node_cgroups(name) as cgroups, cilium_cluster(programs, name, cgroups) as cluster:
        side = Cilium(cluster, cgroups)
        side.start()
        yield side
