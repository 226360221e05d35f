"""Executes the steps of a simulation scenario: user actions such as creating a pod, and faults."""

from collections.abc import Mapping
from copy import deepcopy
from typing import Any, Final, TypeVar

from cilia.bus import Bus
from cilia.contracts.agent import CreateEndpoint, EndpointReference, LocalEndpoint, RelabelEndpoint
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.ipam import UnregisterNode
from cilia.contracts.loadbalancer import ApplyServices, DeleteServices
from cilia.contracts.messages import Empty, Message, ProblemCode, Revised
from cilia.contracts.policies import ApplyPolicies, DeletePolicies
from cilia.contracts.realisation import Realised, WaitRealised
from cilia.errors import Refused, Unavailable
from cilia.kvstore.schema import message
from laboratory.simulation.cluster import BALANCER, KVSTORE, Cluster
from laboratory.simulation.servers.etcd import SYNC_SECONDS, back_up
from laboratory.simulation.servers.store import Store
from laboratory.simulation.world.model import Exposure, Model, Pod, Rule
from laboratory.simulation.world.register import Register, Request

R = TypeVar("R", bound=Message)
V = TypeVar("V")

NETNS: Final = "/proc/self/ns/net"
"""A network namespace for all pods: links are in memory."""
CALL_SECONDS: Final = 5.0
WAIT_SECONDS: Final = 10.0
POLICY: Final = "CiliumNetworkPolicy/default/"
SERVICE: Final = "Service/default/"
UNCERTAIN: Final = frozenset((ProblemCode.UNAVAILABLE, ProblemCode.INTERNAL))
"""Error codes that leave it unknown whether a request took effect."""


Backup = tuple[Store, dict[str, list[Any]]]
"""A copy of etcd's state, and the possible values of each policy and Service at that time."""


class Acts:
    """Has one public method per act of a history. Its arguments are the rest of the act's line."""

    def __init__(self, cluster: Cluster, model: Model, bus: Bus) -> None:
        self._cluster = cluster
        self._model = model
        self._bus = bus
        self._backup: Backup = back_up(cluster.disk), {}

    # user actions

    async def pod(self, node: str, name: str, app: str) -> None:
        """Connect a pod."""
        if name in self._model.pods:
            return
        pod = self._model.pods[name] = Pod(node, Register.of(app))
        request = CreateEndpoint("default", name, NETNS, {"app": app}, timeout_seconds=CALL_SECONDS)
        try:
            made = await self._ask_node(node, "endpoint-create", request, LocalEndpoint)
        except Refused:
            del self._model.pods[name]
        except Unavailable:
            pod.is_going = True  # it may be there
        else:
            pod.address, pod.is_known = made.ipv4, made.known_everywhere and self._model.is_settled()

    async def gone(self, name: str) -> None:
        """Disconnect a pod."""
        pod = self._model.pods.get(name)
        if pod is None:
            return
        pod.is_going, was_created = True, bool(pod.address)
        try:
            await self._ask_node(pod.node, "endpoint-delete", EndpointReference(namespace="default", name=name), Empty)
        except (Refused, Unavailable):
            return
        if was_created:  # otherwise the deletion may have overtaken the creation
            self._model.pods.pop(name, None)

    async def relabel(self, name: str, app: str) -> None:
        """Change a pod's ``app`` label."""
        pod = self._model.pods.get(name)
        if pod is None or pod.is_going:
            return
        request, pod.is_known = pod.app.begin(app), False
        asked = RelabelEndpoint(EndpointReference(namespace="default", name=name), {"app": app})
        try:
            await self._ask_node(pod.node, "endpoint-relabel", asked, LocalEndpoint)
        except Refused:
            pod.app.refuse(request)
        except Unavailable:
            pod.app.give_up(request)
        else:
            pod.app.follow(request)
            pod.app.hold(request)

    async def apply(self, name: str, rule: str) -> None:
        """Apply a policy, and wait for the nodes to acknowledge it."""
        wanted = Rule.parse(rule)
        await self._change(self._model.policy(name), wanted, "policy", "apply", ApplyPolicies(wanted.document(name)))

    async def delete(self, name: str) -> None:
        """Delete a policy, and wait for the nodes to acknowledge that."""
        await self._change(self._model.policy(name), None, "policy", "delete", DeletePolicies((POLICY + name,)))

    async def expose(self, name: str, app: str, traffic_policy: str) -> None:
        """Apply a Service, and wait for the nodes to acknowledge it."""
        wanted = Exposure(app, traffic_policy == "Local")
        await self._change(self._model.service(name), wanted, BALANCER, "apply", ApplyServices(wanted.document(name)))

    async def withdraw(self, name: str) -> None:
        """Delete a Service, and wait for the nodes to acknowledge that."""
        await self._change(self._model.service(name), None, BALANCER, "delete", DeleteServices((SERVICE + name,)))

    async def remove(self, node: str) -> None:
        """Remove a node from the cluster, as ``cilia node delete --force``."""
        self._model.removed.add(node)
        for pod in self._model.pods.values():
            pod.is_known &= pod.node != node
            pod.is_outside |= pod.node == node
        try:
            await self._ask("ipam", "unregister", UnregisterNode(NodeName(node)), Revised)
        except (Refused, Unavailable):
            return

    async def _change(self, register: Register[V], value: V, owner: str, call: str, message: Message) -> None:
        request = register.begin(value)
        try:
            changed = await self._ask(owner, call, message, Revised)
        except Refused:
            register.refuse(request)
        except Unavailable:
            register.give_up(request)
        else:
            register.accept(request, changed.revision)
            await self._wait(owner, register, request)

    async def _wait(self, owner: str, register: Register[V], request: Request[V]) -> None:
        asked = WaitRealised(Revision(request.revision), WAIT_SECONDS)
        try:
            if (await self._ask(owner, "wait", asked, Realised, WAIT_SECONDS + 1)).complete:
                register.hold(request)
        except (Refused, Unavailable):
            return

    async def _ask(self, service: str, call: str, message: Message, reply: type[R], seconds: float = CALL_SECONDS) -> R:
        return await self._request(self._bus.subjects.request(service, call), message, reply, seconds)

    async def _ask_node(self, node: str, call: str, message: Message, reply: type[R]) -> R:
        subject = self._bus.subjects.node(NodeName(node), call)
        return await self._request(subject, message, reply, CALL_SECONDS + 1)

    async def _request(self, subject: str, message: Message, reply: type[R], seconds: float) -> R:
        """Send a request, and distinguish a definite failure from an unknown outcome.

        Raises:
            Refused: The request changed nothing.
            Unavailable: The request may or may not have taken effect.
        """
        try:
            return await self._bus.request(subject, message, reply, timeout=seconds)
        except Refused as refused:
            if refused.problem.code in UNCERTAIN:
                raise Unavailable(subject, refused.problem.message) from refused
            raise

    # faults

    async def kill(self, name: str) -> None:
        """Send SIGKILL."""
        if self._cluster.processes[name].is_running:
            self._cluster.kill(name)

    async def stop(self, name: str) -> None:
        """Send SIGTERM."""
        self._cluster.processes[name].stop()

    async def start(self, name: str) -> None:
        """Start a process unless it is running."""
        if not self._cluster.processes[name].is_running:
            self._cluster.start(name)

    async def freeze(self, name: str) -> None:
        """Send SIGSTOP."""
        self._cluster.processes[name].freeze()

    async def thaw(self, name: str) -> None:
        """Send SIGCONT."""
        process = self._cluster.processes[name]
        if process.is_running:
            process.thaw(self._cluster.loop)

    async def cut(self, source: str, target: str) -> None:
        """Block traffic from ``source`` to ``target``, in that direction only."""
        self._cluster.network.cut.add((source, target))

    async def heal(self, source: str, target: str) -> None:
        """Unblock traffic from ``source`` to ``target``."""
        self._cluster.network.heal([(source, target)])

    async def jump(self, name: str, seconds: str) -> None:
        """Set the wall clock of a machine ahead, or back."""
        self._cluster.processes[name].wall_offset += float(seconds)

    async def disk(self, seconds: str) -> None:
        """Set the duration of etcd's disk writes; 0 restores the default."""
        self._cluster.disk.sync_seconds = float(seconds) or SYNC_SECONDS

    async def fill(self) -> None:
        """Fill etcd's disk."""
        self._cluster.disk.is_full = True

    async def clear(self) -> None:
        """Free space on etcd's disk."""
        self._cluster.disk.is_full = False

    async def compact(self) -> None:
        """Compact etcd up to its current revision."""
        store = self._cluster.disk.store
        if store.revision > store.compacted:
            store.compact(store.revision)

    async def backup(self) -> None:
        """Take a backup of etcd."""
        self._backup = back_up(self._cluster.disk), self._model.stored()

    async def restore(self) -> None:
        """Restart etcd from the backup, while all other processes keep running."""
        store, stored = self._backup
        await self.kill(KVSTORE)
        self._cluster.disk.store = deepcopy(store)
        self._model.restore(stored)
        await self.start(KVSTORE)

    async def empty(self) -> None:
        """Delete all keys in etcd, as an accidental ``etcdctl del`` would."""
        whole = message("RequestOp")(request_delete_range=message("DeleteRangeRequest")(key=b"\0", range_end=b"\0"))
        for pod in self._model.pods.values():
            pod.is_known, pod.is_outside = False, True
        self._model.restore({})
        self._model.removed.update(self._cluster.nodes)
        if self._cluster.etcd.server is not None:
            self._cluster.etcd.server.call("KV/Txn", message("TxnRequest")(success=[whole]))

    async def lose(self, share: str) -> None:
        """Make NATS drop this fraction of all messages; 0 ends the loss."""
        part, chance = float(share), self._cluster.chance
        self._cluster.nats.loses = lambda _subject: part > 0 and chance.random() < part


def healing(cluster: Cluster) -> Mapping[str, list[tuple[str, ...]]]:
    """Return the acts that undo all faults, by name, in order."""
    processes = cluster.processes.items()
    return {
        "lose": [("0",)],
        "clear": [()],
        "disk": [("0",)],
        "heal": sorted(cluster.network.cut),
        "thaw": [(name,) for name, process in processes if process.is_running and process.is_held],
        "start": [(name,) for name, process in processes if not process.is_running],
    }
