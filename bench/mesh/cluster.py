"""One cluster of the mesh benchmark: real etcd and NATS, a replica of each component, one agent.

The agent uses an in-memory kernel. The other nodes and their pods exist only as rows in etcd.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from typing import Final, TypeVar

from msgspec.json import encode

from bench.mesh.agents import AgentProcess, Nodes
from bench.mesh.population import Population, routed_node
from bench.mesh.servers import Servers, run_services, start_servers
from bench.scale.population import PROBES, SimulatedPod, node_name, policies, probe
from bench.scale.rows import endpoint_row, rows_of_node, rows_of_pods
from cilia.contracts.agent import AwaitAddresses
from cilia.contracts.identity_service import Published, PublishEndpoint, WithdrawEndpoint
from cilia.contracts.ids import Incarnation
from cilia.contracts.keys import Keys
from cilia.contracts.labels import CLUSTER
from cilia.contracts.mesh import Reach, Remote
from cilia.contracts.mesh_service import Connect, MeshReport
from cilia.contracts.messages import Empty, Message, Revised
from cilia.contracts.policies import ApplyPolicies, PoliciesChanged
from cilia.runtime.errors import Unavailable
from laboratory.programs.services import Harness

T = TypeVar("T", bound=Message)

SERVICES: Final = ("ipam", "identity", "policy", "loadbalancer", "mesh")
MAX_SECONDS: Final = 240.0
LOOK_SECONDS: Final = 0.1
POLICIES: Final = 100
OF_CLIENTS: Final = f"""
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {{name: clients, namespace: {PROBES}}}
spec:
  endpointSelector: {{matchLabels: {{spread: "yes"}}}}
  ingress:
  - fromEndpoints:
    - matchExpressions: [{{key: app, operator: Exists}}, {{key: {CLUSTER}, operator: Exists}}]
"""
"""The only policy that selects remote pods. Its namespace is initially empty in other clusters."""


@dataclass(frozen=True, slots=True)
class RealCluster:
    """A cluster whose state is in etcd. Its components and agent are started on demand."""

    population: Population
    servers: Servers
    stage: Harness
    incarnations: Mapping[int, Incarnation]

    @property
    def probe(self) -> SimulatedPod:
        """The pod on the agent's node that the policy OF_CLIENTS applies to."""
        return self.population.numbered(probe(self.population.nodes[0]))

    @property
    def remote(self) -> Remote:
        """Connection of another cluster to this one."""
        return Remote(self.population.membership, (self.servers.etcd.address,))

    def services(self, names: Sequence[str] = SERVICES) -> AbstractAsyncContextManager[Mapping[str, int]]:
        """Run components during the block, and yield their PIDs once they are healthy."""
        (network,) = self.population.membership.pod_networks
        settings = {"ipam": {"pools": f"default={network}/24"}, "identity": {"cluster_id": str(self.population.id)}}
        return run_services(self.stage, names, ("a",), settings)

    @asynccontextmanager
    async def agent(self) -> AsyncIterator[AgentProcess]:
        """Run the first node's agent for the block, which begins when it has settled."""
        node, stage = self.probe.node, self.stage
        pods = [self.probe, *(pod for pod in self.population.pods if pod.node == node)]
        nodes = Nodes(stage.nats.url, stage.cluster, stage.directory, {node: self.incarnations[node]}, {node: pods})
        process = AgentProcess(nodes)
        try:
            await process.prepared()
            await process.start()
            yield process
        finally:
            await process.stop()

    async def ask(self, service: str, call: str, request: Message, answer: type[T]) -> T:
        """Send a request to a component."""
        bus = self.stage.bus
        return await bus.request(bus.subjects.request(service, call), request, answer, timeout=MAX_SECONDS)

    async def ask_agent(self, call: str, request: Message, answer: type[T]) -> T:
        """Call the agent."""
        subject = self.stage.bus.subjects.node(node_name(self.probe.node), call)
        return await self.stage.bus.request(subject, request, answer, timeout=MAX_SECONDS)

    async def apply_policies(self) -> None:
        """Apply policies about its own pods, and OF_CLIENTS."""
        text = "---\n".join((*policies(POLICIES, self.population.size.pods), OF_CLIENTS))
        await self.ask("policy", "apply", ApplyPolicies(text), PoliciesChanged)

    async def connect(self, remotes: Sequence[Remote]) -> None:
        """Connect to remote clusters, and wait for the initial sync of each."""
        for remote in remotes:
            await self.ask("mesh", "connect", Connect(remote), Empty)
        async with asyncio.timeout(MAX_SECONDS):
            while not {each.membership.name for each in remotes} <= await self._ready():  # noqa: ASYNC110 - polled
                await asyncio.sleep(LOOK_SECONDS)

    async def publish(self, pod: SimulatedPod) -> SimulatedPod:
        """Publish a pod as its agent would; return it with the identity that it got."""
        request = PublishEndpoint(endpoint_row(pod), tuple(map(str, pod.labels)), self.incarnations[pod.node])
        return pod._replace(identity=(await self.ask("identity", "publish", request, Published)).endpoint.identity)

    async def withdraw(self, pod: SimulatedPod) -> None:
        """Withdraw a pod."""
        await self.ask("identity", "withdraw", WithdrawEndpoint(node_name(pod.node), pod.id), Revised)

    async def knows(self, pod: SimulatedPod) -> None:
        """Wait until the agent's kernel has the address of a pod of any cluster."""
        request = AwaitAddresses((endpoint_row(pod).ipv4,), pod.identity, MAX_SECONDS)
        await self.ask_agent("addresses-wait", request, Empty)

    async def _ready(self) -> set[str]:
        bus = self.stage.bus
        try:
            report = await bus.request(bus.subjects.request("mesh", "survey"), Empty(), MeshReport)
        except Unavailable:  # only the leader responds, and there is none now
            return set()
        assert not any(each.refused for each in report.remotes), report
        return {each.remote.membership.name for each in report.remotes if each.standing.reach is Reach.READY}


@asynccontextmanager
async def real_cluster(population: Population) -> AsyncIterator[RealCluster]:
    """Run a cluster's servers for the block, with its nodes and pods in etcd."""
    keys = Keys(population.name)
    with start_servers() as servers:
        async with servers.stage(population.name) as stage:
            rows = dict(row for number in population.nodes for row in rows_of_node(keys, number))
            rows |= {keys.node(node_name(number)): encode(routed_node(number)) for number in population.nodes}
            rows |= rows_of_pods(keys, [*population.pods, population.numbered(probe(population.nodes[0]))])
            await stage.kvstore.put_many(rows.items())
            records, _ = await stage.kvstore.range(keys.nodes)
            incarnations = {int(each.key.rpartition("-")[2]): Incarnation(each.create_revision) for each in records}
            yield RealCluster(population, servers, stage, incarnations)
