"""The leader's loop that keeps etcd's members on the server pods, and begins new epochs."""

import logging
import time
from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import aclosing, suppress
from typing import Any, Final

from msgspec.structs import replace

from cilia.runtime.errors import Unavailable
from services.kubernetes.api.client import Request
from services.kubernetes.api.errors import Conflict
from services.kubernetes.api.objects import Part
from services.kubernetes.api.resources import DEPLOYMENTS, PODS
from services.kubernetes.manager.adoption import address_in, earlier_members
from services.kubernetes.manager.context import Context, Inventory, reconcile
from services.kubernetes.manager.objects import COMPONENT_LABEL, RESCUE_COMPONENT, SERVER_DEPLOYMENT, Pod
from services.kubernetes.manager.plan import Action, Change, MemberState, needs_member, next_change, reason_to_rebuild
from services.kubernetes.manager.probes import EtcdMember, Health, Probes
from services.kubernetes.manager.record import Member, Phase, Record, Stored, new_token

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 1.5
RESCUE_SECONDS: Final = 10.0
"""Time without a quorum in which the scheduler may still put pods on the members' nodes."""
RESIGN_SECONDS: Final = 30.0
"""A leader resigns if only other managers have seen a quorum for this long."""


class _Durations:
    """Measures how long each fact has been observed without a break."""

    def __init__(self) -> None:
        self._before: dict[Hashable, float] = {}
        self._since: dict[Hashable, float] = {}

    def next_pass(self) -> None:
        self._before, self._since = self._since, {}

    def observe(self, *fact: Hashable) -> float:
        now = time.monotonic()
        return now - self._since.setdefault(fact, self._before.get(fact, now))


class Members:
    """Compares etcd's members with the server pods, and makes one change per pass."""

    def __init__(self, context: Context, inventory: Inventory, resign: Callable[[], None]) -> None:
        self._context, self._inventory, self._resign = context, inventory, resign
        self._probes, self._durations = Probes(context.config), _Durations()
        self._watches = (context.records.watch, context.pods, inventory.deployments, inventory.nodes)
        self._last_tried = ""

    async def run(self) -> None:
        """Run until cancelled."""
        await self._inventory.nodes.complete.wait()
        async with aclosing(self._probes):
            await reconcile("update etcd's members", self._step, CHECK_SECONDS, *self._watches[:-1])

    async def _step(self) -> None:
        self._durations.next_pass()
        stored, deployment = self._context.records.current, self._inventory.server_deployment
        if deployment is None or any(each.problem for each in self._watches):
            return
        if stored.record is None or stored.record.deployment != deployment.metadata.uid:
            await self._write(stored, await self._first_record(deployment.metadata.uid))
            return
        record = stored.record
        await remove_rescue_pods(self._context, record)
        health = await self._probes.probe(record.epoch, (each.address for each in record.members))
        states = [self._state_of(each, health[each.address]) for each in record.members]
        if record.epoch == self._context.emptied_epoch:
            await self._write(stored, self._rebuild(record, "its keys have been deleted"))
        elif not any(health[each].has_leader for each in record.voters):
            await self._write(stored, await self._without_quorum(record, states))
        elif record.phase is Phase.READY:
            await self._with_quorum(stored, health, states, deployment.spec.replicas)
        else:
            await self._write(stored, record)

    async def _first_record(self, deployment: str) -> Record:
        if addresses := await earlier_members(self._context):
            log.info("adopting the etcd members at %s", ", ".join(addresses))
            phase, members = Phase.ADOPTED, tuple(Member(address=each) for each in addresses)
        else:
            phase, members = Phase.NEW, (self._choose_founder(),)
        return Record(epoch=new_token(), phase=phase, members=members, deployment=deployment)

    async def _with_quorum(
        self, stored: Stored, health: Mapping[str, Health], states: Sequence[MemberState], replicas: int
    ) -> None:
        record = stored.record
        assert record is not None
        via = max(record.voters, key=health.__getitem__)
        listed = {
            address_in(each.peer_url): each for each in await self._probes.membership(record.epoch, via).members()
        }
        members = tuple(_recorded(record, address, listed[address]) for address in sorted(listed))
        if members != record.members:
            await self._write(stored, replace(record, members=members, standby=()))
            return
        pods = [each for each in self._candidates() if each.status.address not in listed]
        candidates = [each.status.address for each in pods]
        standby = () if needs_member(states, candidates, replicas) else sorted(each.metadata.name for each in pods)
        await self._write(stored, replace(record, standby=tuple(standby)))
        if change := next_change(states, candidates, replicas):
            if change.action is Action.REMOVE and change.address == via:
                successor = max((each for each in states if each.address != via), key=lambda each: each.is_staying)
                if health[via].is_leader:  # otherwise clients would wait for an election
                    await self._probes.membership(record.epoch, via).move_leader(listed[successor.address])
                via = successor.address
            await self._apply(change, record.epoch, via, listed)

    async def _apply(self, change: Change, epoch: str, via: str, listed: Mapping[str, EtcdMember]) -> None:
        etcd = self._probes.membership(epoch, via)
        match change.action:
            case Action.ADD:
                await etcd.add_learner(self._context.config.peer_url(change.address))
                self._last_tried = change.address
            case Action.PROMOTE:
                await etcd.promote(listed[change.address])
            case Action.REMOVE:
                await etcd.remove(listed[change.address])
        log.info("changed etcd's members: %s %s, because %s", *change)

    async def _without_quorum(self, record: Record, states: Sequence[MemberState]) -> Record:
        voters = [each for each in states if not each.is_learner]
        is_adopted = record.phase is Phase.ADOPTED
        # An adopted member gets the full time from the start of its pod.
        running = [each.address for each in voters if each.is_running and is_adopted]
        seconds = self._durations.observe("no quorum", record.epoch, *running)
        patience = self._context.config.rebuild_seconds
        if reason := reason_to_rebuild(voters, down_seconds=seconds, rebuild_seconds=patience, is_adopted=is_adopted):
            return self._rebuild(record, reason)
        if any(each.is_ready for each in voters) and self._durations.observe("cut off") > RESIGN_SECONDS:
            log.warning("resigning, because this manager cannot reach the etcd that other server pods report")
            self._resign()
        elif seconds >= RESCUE_SECONDS:
            await start_rescue_pods(self._context, self._inventory, record)
        return record

    def _rebuild(self, record: Record, reason: str) -> Record:
        founder = self._choose_founder()
        log.error("rebuilding etcd at %s, because %s", founder.address, reason)
        return record.next_epoch(Phase.REBUILT, founder)

    def _choose_founder(self) -> Member:
        if not (candidates := self._candidates()):
            raise Unavailable("etcd", "no running server pod can start a new cluster")
        self._last_tried = candidates[0].status.address
        return Member(address=self._last_tried, token=new_token())

    def _running(self) -> list[Pod]:
        pods = self._context.servers
        return [each for each in pods if each.is_running and self._inventory.is_reachable(each.spec.node_name)]

    def _candidates(self) -> list[Pod]:
        """Return the pods that can get a member. A pod with a broken disk blocks no other one."""
        pods, own = (each for each in self._running() if each.is_staying), self._context.config.replica
        return sorted(pods, key=lambda each: (each.status.address == self._last_tried, each.metadata.name != own))

    def _state_of(self, member: Member, health: Health) -> MemberState:
        pods = [each for each in self._running() if each.status.address == member.address]
        is_up = not member.lacks_data and (bool(pods) or self._inventory.is_reachable(member.node, member.address))
        return MemberState(
            address=member.address,
            is_learner=member.is_learner,
            is_healthy=health.has_leader,
            seconds=self._durations.observe(member, health.has_leader and not member.is_learner),
            is_running=bool(pods),
            is_staying=any(each.is_staying for each in pods),
            is_ready=any(each.is_ready for each in pods),
            gone_seconds=None if is_up else self._gone_seconds(member),
        )

    def _gone_seconds(self, member: Member) -> float:
        node = self._inventory.nodes.objects.get(member.node)
        return max(self._durations.observe("gone", member), node.unreachable_seconds(time.time()) if node else 0.0)

    async def _write(self, stored: Stored, record: Record) -> None:
        """Write a record, with the current pods, nodes and number of replicas."""
        addresses = {self._context.config.ipv4, *(each.status.address for each in self._running())}
        scaled = (each for each in self._inventory.deployments.objects.values() if each.max_replicas)
        replicas = min((each.spec.replicas for each in scaled if each.metadata.name != SERVER_DEPLOYMENT), default=1)
        members = (replace(each, node=each.node or self._inventory.node_at(each.address)) for each in record.members)
        record = replace(record, members=tuple(members), addresses=tuple(sorted(addresses)), replicas=max(replicas, 1))
        await self._context.records.write(stored, record)


def _recorded(record: Record, address: str, listed: EtcdMember) -> Member:
    """Return the entry for a member that etcd lists. A new membership gets a new token."""
    known = record.member_at(address)
    if known is None or known.id not in (0, listed.id):
        known = Member(address=address, token=f"{listed.id:x}")
    return replace(known, id=listed.id, is_learner=listed.is_learner)


# Temporary server pods on nodes that have etcd's data, but no server pod.
#
# The scheduler does not know where the data is. If all server pods stop at once, or replace a
# pinned installation, their successors may start on other nodes. A rescue pod then runs a member
# until it has handed over to them.


async def start_rescue_pods(context: Context, inventory: Inventory, record: Record) -> None:
    """Start a pod for each voter whose node is up, and has no pod that uses etcd's ports."""
    pinned = [each for each in context.pods.objects.values() if each.component in ("etcd", "nats")]
    occupied = {each.spec.node_name for each in (*context.servers, *pinned)}
    for member in record.members:
        if member.is_learner or member.node in occupied or not inventory.is_reachable(member.node, member.address):
            continue
        path = DEPLOYMENTS.path(context.key(SERVER_DEPLOYMENT))
        pod = _rescue_pod(await context.client.call(Request("GET", path), dict[str, Any]), member)
        with suppress(Conflict):
            await context.client.call(Request("POST", PODS.path(context.key("")), body=pod), Part)
            log.info("started a rescue pod on %s, which has the data of an etcd member", member.node)


async def remove_rescue_pods(context: Context, record: Record) -> None:
    """Delete the rescue pods that have failed or have handed over."""
    needed = {each.node for each in record.members}
    for pod in list(context.pods.objects.values()):
        if pod.component == RESCUE_COMPONENT and (pod.has_ended or pod.spec.node_name not in needed):
            await context.delete_pod(pod, "it runs no etcd member")


def _rescue_pod(deployment: dict[str, Any], member: Member) -> dict[str, Any]:
    template = deployment["spec"]["template"]
    owner = {"apiVersion": DEPLOYMENTS.api_version, "kind": DEPLOYMENTS.kind, "name": SERVER_DEPLOYMENT}
    metadata = {
        **template["metadata"],
        "name": f"cilia-rescue-{member.address.replace('.', '-')}",
        "labels": {**template["metadata"]["labels"], COMPONENT_LABEL: RESCUE_COMPONENT},
        "ownerReferences": [{**owner, "uid": deployment["metadata"]["uid"], "controller": True}],
    }
    place = {"nodeName": member.node, "nodeSelector": {}, "affinity": {}, "tolerations": [{"operator": "Exists"}]}
    return {"apiVersion": "v1", "kind": PODS.kind, "metadata": metadata, "spec": template["spec"] | place}
