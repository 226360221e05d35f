"""Executes the user actions of a simulation scenario, such as creating a pod."""

import asyncio
from contextlib import suppress
from typing import Final, TypeVar

from cilia.bus import Bus
from cilia.contracts.agent import CreateEndpoint, EndpointReference, LocalEndpoint, RelabelEndpoint
from cilia.contracts.encryption import ChangeEncryption, EncryptionStatus, Phase, Plan
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.ipam import UnregisterNode
from cilia.contracts.loadbalancer import ApplyServices, DeleteServices
from cilia.contracts.messages import Empty, Message, ProblemCode, Revised
from cilia.contracts.policies import ApplyPolicies, DeletePolicies
from cilia.contracts.realisation import Realised, WaitRealised
from cilia.contracts.recovery import APPLIED, SkipSources
from cilia.contracts.replicas import ReplicaStatus
from cilia.runtime.errors import Refused, Unavailable
from laboratory.simulation.cluster import BALANCER, Cluster
from laboratory.simulation.world.faults import Faults
from laboratory.simulation.world.model import Exposure, Model, Pod
from laboratory.simulation.world.register import Register
from laboratory.simulation.world.rows import has_all_rows
from laboratory.simulation.world.rules import Rule

R = TypeVar("R", bound=Message)
V = TypeVar("V")

NETNS: Final = "/proc/self/ns/net"
"""A network namespace for all pods: links are in memory."""
CALL_SECONDS: Final = 5.0
WAIT_SECONDS: Final = 10.0
POLL_SECONDS: Final = 0.5
POLICY: Final = "CiliumNetworkPolicy/default/"
SERVICE: Final = "Service/default/"
UNCERTAIN: Final = frozenset((ProblemCode.UNAVAILABLE, ProblemCode.INTERNAL))
"""Error codes that leave it unknown whether a request took effect."""


class Acts(Faults):
    """Has one public method per act of a history. Its arguments are the rest of the act's line."""

    def __init__(self, cluster: Cluster, model: Model, bus: Bus) -> None:
        super().__init__(cluster, model)
        self._bus = bus
        self._ordering = asyncio.Lock()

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
            pod.address, pod.endpoint = made.ipv4, made.id
            pod.is_known = made.known_everywhere and self._model.is_settled()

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

    async def write(self, name: str, rule: str = "") -> None:
        """Write a policy's file, or delete it without a rule, and wait for the nodes."""
        wanted, register = Rule.parse(rule) if rule else None, self._model.policy(name)
        self._model.files.add(name)
        request, members = register.begin(wanted), self._members()
        register.follow(request)
        with suppress(TimeoutError):
            async with asyncio.timeout(WAIT_SECONDS):
                revision = await self._cluster.watched.change(name, wanted.document(name) if wanted else None)
            if await self._is_realised("policy", revision, members):
                register.hold(request)

    async def encrypt(self, state: str) -> None:
        """Order encryption ``on`` or ``off``, and wait for the nodes to acknowledge that."""
        register, phase = self._model.encryption, {"on": Phase.STRICT, "off": Phase.OFF}[state]
        async with self._ordering:  # the response has no revision by which to sort concurrent orders
            request, members = register.begin(phase is Phase.STRICT), self._members()
            try:
                await self._ask("ipam", "encryption-change", ChangeEncryption(phase), Plan)
            except (Refused, Unavailable):
                register.give_up(request)
                return
            register.follow(request)
        if await self._reaches_phase(phase) and self._is_unchanged(members):
            register.hold(request)

    async def _reaches_phase(self, phase: Phase) -> bool:
        with suppress(Refused, Unavailable):
            for _ in range(round(WAIT_SECONDS / POLL_SECONDS)):
                await asyncio.sleep(POLL_SECONDS)
                plan = (await self._ask("ipam", "encryption-status", Empty(), EncryptionStatus)).plan
                if plan.is_settled:
                    return plan.step.phase is phase
        return False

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
        self._model.disruptions += 1
        for pod in self._model.pods.values():
            pod.is_known &= pod.node != node
        try:
            await self._ask("ipam", "unregister", UnregisterNode(NodeName(node)), Revised)
        except (Refused, Unavailable):
            return

    async def abandon(self) -> None:
        """Give up the applied objects that an empty etcd has lost, as ``cilia recovery skip``."""
        with suppress(Refused, Unavailable):
            awaited = (await self._ask("ipam", "status", Empty(), ReplicaStatus)).awaited
            if lost := tuple(each for each in awaited if each.startswith(APPLIED)):
                await self._ask("ipam", "skip", SkipSources(lost), Empty)

    async def _change(self, register: Register[V], value: V, owner: str, call: str, message: Message) -> None:
        request, members = register.begin(value), self._members()
        try:
            changed = await self._ask(owner, call, message, Revised)
        except Refused:
            register.refuse(request)
        except Unavailable:
            register.give_up(request)
        else:
            register.accept(request, changed.revision)
            if await self._is_realised(owner, changed.revision, members):
                register.hold(request)

    async def _is_realised(self, owner: str, revision: int, members: int | None) -> bool:
        asked = WaitRealised(Revision(revision), WAIT_SECONDS)
        try:
            realised = await self._ask(owner, "wait", asked, Realised, WAIT_SECONDS + 1)
        except (Refused, Unavailable):
            return False
        return realised.complete and self._is_unchanged(members)

    def _members(self) -> int | None:
        """Return a version of the cluster's membership; None if etcd lacks a node or a pod."""
        return self._model.disruptions if has_all_rows(self._cluster) else None

    def _is_unchanged(self, members: int | None) -> bool:
        """Return True if every node was a member throughout, so that a wait covered them all."""
        return members is not None and members == self._members()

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
