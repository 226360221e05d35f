"""Stores all nodes of a large cluster, and those pods and policies that concern one node.

A node's 200 pods are in about as many namespaces. Its agent receives no pods of other namespaces.
"""

from random import Random
from typing import Final

import msgspec
from nats.aio.msg import Msg

from bench.scale.pacing import due
from bench.scale.population import NAMESPACE_PODS, SimulatedPod, node_name, probe
from bench.scale.rows import endpoint_row, rows_of_node, rows_of_pods
from bench.scale.workload import FULL_NODES, NODE_PODS, Workload
from cilia.bus import Bus
from cilia.contracts.agent import AGENT_ADDRESSES_WAIT, AGENT_POLICY_WAIT
from cilia.contracts.identity_service import Published, PublishEndpoint, WithdrawEndpoint
from cilia.contracts.ids import EndpointId, Incarnation, Revision
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty, Reply, Revised
from cilia.contracts.policies import ApplyPolicies, PoliciesChanged
from cilia.contracts.realisation import Realised, WaitRealised
from cilia.store.kvstore import Etcd

REQUEST_SECONDS: Final = 60.0
SIMULATED: Final = range(3, FULL_NODES)
SPARE_IDS: Final = 128
"""A replacement's endpoint ID, and so its address, differs in this bit."""


class Peers:
    """The simulated nodes and their pods. ``local`` are the pods for each real node."""

    def __init__(self, bus: Bus) -> None:
        self._bus, self._workload = bus, Workload(NAMESPACE_PODS)
        pods = (self._workload.pod(node, slot) for node in range(NAMESPACE_PODS) for slot in range(NODE_PODS))
        self._pods = [
            pod._replace(node=SIMULATED[at % len(SIMULATED)], id=EndpointId(1 + at // len(SIMULATED)))
            for at, pod in enumerate(pods)
        ]
        self.local: list[SimulatedPod] = [*{pod.namespace: pod for pod in self._pods}.values(), probe(0)]
        self._incarnations: dict[str, Incarnation] = {}
        self.replaced = 0

    async def apply_policies(self) -> None:
        """Apply the policies of the namespaces."""
        subject, text = self._bus.subjects.request("policy", "apply"), "---\n".join(self._workload.policies())
        await self._bus.request(subject, ApplyPolicies(text), PoliciesChanged, timeout=REQUEST_SECONDS)

    async def store(self, kvstore: Etcd, keys: Keys) -> None:
        """Write the nodes and pods to etcd. The components must not be running."""
        await kvstore.put_many(row for node in SIMULATED for row in rows_of_node(keys, node))
        await kvstore.put_many(rows_of_pods(keys, self._pods))
        for each in (await kvstore.range(keys.nodes))[0]:
            self._incarnations[each.key.removeprefix(keys.nodes)] = Incarnation(each.create_revision)

    async def confirm_requests(self) -> None:
        """Confirm policies and addresses for the simulated nodes, so that no new pod is held."""
        calls, response = (AGENT_POLICY_WAIT.name, AGENT_ADDRESSES_WAIT.name), msgspec.json.encode(Reply(Empty()))
        nodes = set[str](map(node_name, SIMULATED))

        async def confirm(message: Msg) -> None:
            _, node, call = message.subject.rsplit(".", 2)
            if node in nodes and call in calls:
                await self._bus.publish(message.reply, response)

        await self._bus.subscribe(self._bus.subjects.every("node"), confirm)

    async def wait_confirmed(self) -> None:
        """Wait until the policy component knows that all nodes enforce the policies."""
        subject = self._bus.subjects.request("policy", "wait")
        await self._bus.request(
            subject, WaitRealised(Revision(0), REQUEST_SECONDS / 2), Realised, timeout=REQUEST_SECONDS
        )

    async def churn(self) -> None:
        """Replace each pod once an hour on average, until cancelled."""
        bus, random = self._bus, Random(1)
        async for _ in due(self._workload.churn_per_second):
            index = random.randrange(len(self._pods))
            old = self._pods[index]
            new = self._pods[index] = old._replace(id=EndpointId(old.id ^ SPARE_IDS))
            node = node_name(old.node)
            await bus.request(bus.subjects.request("identity", "withdraw"), WithdrawEndpoint(node, old.id), Revised)
            request = PublishEndpoint(endpoint_row(new), tuple(map(str, new.labels)), self._incarnations[node])
            await bus.request(bus.subjects.request("identity", "publish"), request, Published)
            self.replaced += 1
