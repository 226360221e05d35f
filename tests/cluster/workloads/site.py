"""Simulates Kubernetes for real agents: publishes its tables, and calls the CNI plugin as runtimes
do.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from ipaddress import ip_network
from itertools import count
from typing import Any, Final

from cilia.bus import BusConfig, connect_bus
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.namespaces import create_namespace, delete_namespace
from cilia.contracts.agent import AgentStatus, LocalEndpoint
from cilia.contracts.ids import NodeName
from cilia.contracts.messages import Empty
from cilia.contracts.node_config import Override
from cilia.contracts.workloads import MACHINES, WORKLOADS, Workload, WorkloadKey
from cilia.contracts.workloads import Machine as NodeRow
from cilia.table.publisher import TablePublisher
from laboratory.runtimes.plugin import Answer, cilia_cni
from laboratory.wait import wait_until
from tests.cluster.cni.node import endpoints

NAMESPACE: Final = "shop"
SETTINGS: Final = {"kubernetes-enabled": "true", "kubernetes-pod-cidrs": "true", "kubernetes-wait-seconds": "60"}
POD_CIDRS: Final = {
    "node1": ("10.244.201.0/26", "fd00:244:0:201::/64"),
    "node2": ("10.244.202.0/26", "fd00:244:0:202::/64"),
}


class Site:
    """A cluster, and what Kubernetes says of it; that is heard within :meth:`publishing`."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self._rows: dict[str, dict[Any, Any]] = {WORKLOADS.name: {}, MACHINES.name: {}}
        self._publishers: dict[str, TablePublisher[Any, Any]] = {}
        self._numbers = count(1)
        self._containers: dict[str, str] = {}
        """Network namespace, which names its container too -> node."""
        for node in POD_CIDRS:
            self.tell_node(node)

    @asynccontextmanager
    async def publishing(self) -> AsyncIterator[None]:
        """Be a new leader for the block; as in real ones, its sequences begin anew."""
        layout, term = self.cluster.layout, next(self._numbers)
        async with AsyncExitStack() as stack:
            with self.cluster.entered():
                connecting = connect_bus(BusConfig(urls=(layout.nats,)), cluster=layout.name, name="kubernetes")
                bus = await stack.enter_async_context(connecting)
            self._publishers = {table.name: TablePublisher[Any, Any](bus, table) for table in (WORKLOADS, MACHINES)}
            for name, publisher in self._publishers.items():
                publisher.reset(self._rows[name], 1, term)
                publisher.lead()
            loops = [
                asyncio.ensure_future(loop()) for each in self._publishers.values() for loop in each.loops().values()
            ]
            try:
                yield
            finally:
                self._publishers = {}
                for loop in loops:
                    loop.cancel()
                await asyncio.wait(loops)

    def tell_node(
        self,
        node: str,
        labels: Mapping[str, str] = {},
        pod_cidrs: tuple[str, ...] = (),
        *,
        overrides: tuple[Override, ...] = (),
    ) -> None:
        """Have a Node with labels beside its name, and its usual podCIDRs or others."""
        pairs = tuple(sorted({"kubernetes.io/hostname": node, **labels}.items()))
        self._tell(MACHINES.name, node, NodeRow(pairs, pod_cidrs or POD_CIDRS[node], overrides=overrides))

    def tell_pod(self, node: str, name: str, row: Workload | None) -> None:
        """Have a pod as a row says, or none."""
        self._tell(WORKLOADS.name, WorkloadKey(NodeName(node), NAMESPACE, name), row)

    def _tell(self, table: str, key: object, row: object) -> None:
        rows = {**self._rows[table], key: row}
        self._rows[table] = {key: row for key, row in rows.items() if row is not None}
        if (publisher := self._publishers.get(table)) is not None:
            publisher.reset(self._rows[table], publisher.changelog.sequence + 1, publisher.changelog.epoch)

    async def restart(self, node: str, settings: Mapping[str, str] = {}, *, wait: bool = True) -> None:
        """Kill a node's agent, and start it as one of Kubernetes."""
        self.cluster.kill(f"agent/{node}")
        await asyncio.to_thread(self.cluster.start, f"agent/{node}", settings={**SETTINGS, **settings}, wait=wait)

    async def add(self, node: str, name: str, uid: str, **runtime_config: Any) -> tuple[str, Answer]:
        """Make a sandbox as containerd does; return its name, and the plugin's answer."""
        netns = self.cluster.layout.pod_namespace(NAMESPACE, f"c{next(self._numbers)}")
        create_namespace(netns)
        self._containers[netns] = node
        arguments = f"IgnoreUnknown=1;K8S_POD_NAMESPACE={NAMESPACE};K8S_POD_NAME={name};K8S_POD_UID={uid}"
        given: dict[str, Any] = {
            "environment": {"CNI_ARGS": arguments},
            "configuration": {"runtimeConfig": runtime_config},
        }
        plugin = cilia_cni(self.cluster.layout, node)
        return netns, await asyncio.to_thread(plugin.call, "ADD", netns, netns, **given)

    async def sandbox(self, node: str, name: str, uid: str, **runtime_config: Any) -> Machine:
        """Return a sandbox that the plugin has connected."""
        netns, answer = await self.add(node, name, uid, **runtime_config)
        assert answer.status == 0, answer.output
        ipv4, ipv6 = (each["address"].partition("/")[0] for each in answer.document["ips"])
        return Machine(name=name, ipv4=ipv4, ipv6=ipv6, network=netns)

    async def pod(self, node: str, name: str, **runtime_config: Any) -> Machine:
        """Return a new pod whose label ``app`` is its name."""
        uid = f"uid-{next(self._numbers)}"
        self.tell_pod(node, name, Workload(uid, (("app", name),), probe_ports=()))
        return await self.sandbox(node, name, uid, **runtime_config)

    def remove(self, netns: str) -> None:
        """Remove a sandbox."""
        assert cilia_cni(self.cluster.layout, self._containers.pop(netns)).call("DEL", netns, netns).status == 0
        delete_namespace(netns)

    async def clear(self) -> None:
        """Remove all pods."""
        for netns in list(self._containers):
            self.remove(netns)
        for key in list(self._rows[WORKLOADS.name]):
            self._tell(WORKLOADS.name, key, None)
        await wait_until(lambda: not any(endpoints(self.cluster, node) for node in POD_CIDRS))

    def endpoint(self, sandbox: Machine) -> LocalEndpoint:
        """Return a sandbox as its agent has it."""
        found = endpoints(self.cluster, self._containers[sandbox.network])
        return next(each for each in found if each.ipv4 == sandbox.ipv4)

    def status(self, node: str) -> AgentStatus:
        """Return the status of a node's agent."""
        return self.cluster.agent_call(node, "status", Empty(), AgentStatus)


def is_of(sandbox: Machine, pod_cidrs: tuple[str, ...]) -> bool:
    """Tell whether a sandbox has its addresses of these blocks."""
    pairs = zip(sandbox.addresses, pod_cidrs, strict=True)
    return all(ip_network(address)[0] in ip_network(cidr) for address, cidr in pairs)
