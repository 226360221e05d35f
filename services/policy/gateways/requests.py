"""Keeps the gateways' denials up to date, and gives them to the agents.

Every replica computes them after each change that may matter. Without a gateway, it does nothing.
"""

import asyncio
import logging
import math
import time
from collections import defaultdict
from collections.abc import Collection
from functools import partial
from hashlib import blake2s
from typing import Final

from msgspec.json import encode

from cilia.bus import Bus
from cilia.bus.rpc.fanout import Fanout
from cilia.bus.rpc.node_poll import NodePoll
from cilia.contracts.agent import AGENT_POLICY_WAIT, AwaitPolicy, RuleNeeds
from cilia.contracts.gateway_denials import (
    AGENT_DENIALS_WAIT,
    AwaitDenials,
    Denials,
    FetchDenials,
    backends_keys,
)
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.messages import Problem, ProblemCode
from cilia.model.policy.engine.gateway_egress import egress_rules, may_be_restricted
from cilia.runtime.concurrency.notify import Broadcast, finishes_within
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.kvstore import KvstoreError
from services.policy.gateways.admission import AdmissionState, AdmissionWriter, nodes_with_replicas
from services.policy.gateways.computation import DenialComputation, Groups
from services.policy.realisation.waiter import first_obstacle
from services.policy.resolution.gateways import GatewayNode
from services.policy.resolution.informer import PolicyInformer

log = logging.getLogger(__name__)

TURN_SECONDS: Final = 0.01
"""Time after which a computation releases the engine."""
COMPUTE_SECONDS: Final = 20.0
AGENT_SECONDS: Final = 1.0
PRUNE_SECONDS: Final = 60.0
UNCONFIRMED: Final = "it admits new clients once all its agents and replicas respond, and are of this release"
LINGER_SECONDS: Final = 60.0
"""Shortest time for which a gateway keeps the denials of a client that has lost access to it."""


class GatewayDenials:
    """The denials of all gateways."""

    def __init__(self, bus: Bus, informer: PolicyInformer) -> None:
        self._bus, self._informer, self._inputs = bus, informer, informer.backends
        self._computation: DenialComputation | None = None
        self._groups: Groups = {}
        self._changed_at: dict[GatewayNode, Revision] = {}
        """A revision that is no older than the latest change of a gateway's groups."""
        self._admissions = AdmissionState({}, {})
        self._lost_at: dict[tuple[Identity, str], float] = {}
        """When each client was last able to reach a gateway that restricts it."""
        self._version = -1
        self._computed = Broadcast()

    async def run(self) -> None:
        """Compute the denials after each change, until cancelled."""
        await self._informer.ready.wait()
        while True:
            version, began = self._inputs.version, time.monotonic()
            if self._inputs.records or self._inputs.admissions:
                groups, self._admissions = await self._compute()
            else:
                groups, self._computation, self._admissions = {}, None, AdmissionState({}, {})
            for place in groups.keys() | self._groups.keys():
                if groups.get(place) != self._groups.get(place):
                    self._changed_at[place] = self._informer.revision
            self._changed_at = {key: at for key, at in self._changed_at.items() if key in self._inputs.records}
            self._groups, self._version = groups, version
            self._computed.notify()
            await asyncio.sleep(time.monotonic() - began)  # leaves the engine to others half of the time
            await self._inputs.changed.wait()

    async def _compute(self) -> tuple[Groups, AdmissionState]:
        informer, results = self._informer, list[tuple[Groups, AdmissionState]]()

        def compute() -> Steps[None]:
            informer.resolver.without_trials()
            revision, former = informer.revision, self._find_former()
            found = DenialComputation(
                informer.resolver, self._inputs, informer.nodes.counts, former=former, previous=self._computation
            )
            groups = yield from found.find_groups()
            by_listener = frozenset(place.gateway for place in groups if any(e.named_ports for e in groups[place]))
            self._computation = found
            results.append((groups, AdmissionState(found.stored, found.wanted, revision, by_listener)))

        def take_turn() -> bool:
            began = time.thread_time()
            return any(time.thread_time() - began > TURN_SECONDS for _ in steps)

        steps = compute()
        while await informer.turns.run(take_turn):
            pass
        return results[0]

    def _find_former(self) -> dict[Identity, frozenset[str]]:
        """Return the gateways to which a lagging node may still let each client connect."""
        now, subjects = time.monotonic(), self._informer.resolver.current().subjects
        oldest = now - LINGER_SECONDS if self._informer.ledger.is_settled else -math.inf
        self._lost_at = {pair: at for pair, at in self._lost_at.items() if at > oldest and pair[0] in subjects}
        for client, gateways in self._computation.reached.items() if self._computation else ():
            self._lost_at.update(((client, each), now) for each in gateways)
        former = defaultdict[Identity, set[str]](set)
        for client, gateway in self._lost_at:
            former[client].add(gateway)
        return {client: frozenset(each) for client, each in former.items()}

    async def _catch_up(self) -> None:
        version = self._inputs.version
        await self._computed.wait_until(lambda: self._version >= version)

    async def fetch(self, request: FetchDenials) -> Denials:
        """Handle ``policy.gateway-denials``.

        Raises:
            Refused: The node has no replica of the gateway.
            Unavailable: etcd does not respond, or this replica is behind.
        """
        informer, place = self._informer, GatewayNode(request.gateway, request.node)
        await informer.reach_in_time(request.at_least)
        if self._inputs.records.get(place) != request.backends:
            if not await informer.turns.run(partial(self._has_replica, place)):
                text = f"node {place.node} has no replica of the gateway {place.gateway}"
                raise Refused(Problem(ProblemCode.NOT_FOUND, text, "gateway", place.gateway))
            await informer.reach_in_time(await informer.etcd.put(self._key_of(place), encode(request.backends)))
        revision = informer.revision
        if not await finishes_within(COMPUTE_SECONDS, self._catch_up()):
            raise Unavailable("policy", "it is still computing the gateways' denials")
        if self._inputs.records.get(place) != request.backends:
            raise Unavailable("policy", "another request has replaced the gateway's backends")
        groups = self._groups.get(place, ())
        digest = blake2s(encode(groups), digest_size=12).hexdigest()
        return Denials(revision, digest, None if digest == request.known else groups)

    def _has_replica(self, place: GatewayNode) -> bool:
        return place.node in nodes_with_replicas(self._informer, place.gateway)

    def _key_of(self, place: GatewayNode) -> str:
        return f"{backends_keys(self._informer.keys)}{place.gateway}/{place.node}"

    def find_nodes(self, client: Identity) -> set[NodeName]:
        """Return the nodes whose gateways must know a client's address. Hold the engine's lock."""
        if not self._inputs.records:
            return set()
        engine = self._informer.resolver.without_trials()
        if (peer := engine.peer(client)) is None or not may_be_restricted(egress_rules(engine, peer)):
            return set()
        places = self._computation.find_gateways(engine, peer) if self._computation else None
        return {each.node for each in filter(self._has_replica, self._inputs.records if places is None else places)}

    async def wait_enforced(self, poll: NodePoll, revision: Revision, subjects: Collection[Identity]) -> None:
        """Wait for the gateways that a revision has changed, or that deny some of its subjects."""
        if not self._inputs.records:
            return
        await self._catch_up()
        places = [place for place, at in self._changed_at.items() if at >= revision]
        for place, groups in self._groups.items():
            if any(each in subjects for group in groups for each in group.identities):
                places.append(place)
        if places:
            nodes = await self._informer.turns.run(lambda: {each.node for each in filter(self._has_replica, places)})
            fanout = Fanout(self._bus, AGENT_DENIALS_WAIT, AwaitDenials(revision))
            await poll.run(fanout, nodes, lambda _, response: response.obstacle)
        await self._wait_admitted(poll, revision, subjects)

    async def _wait_admitted(self, poll: NodePoll, revision: Revision, subjects: Collection[Identity]) -> None:
        """Wait until the subjects' nodes have the admissions that follow from a revision."""
        informer = self._informer

        async def find_obstacles() -> list[str]:
            await self._catch_up()
            if not (state := self._admissions).outdated:
                return []
            gateways = await informer.turns.run(lambda: state.find_outdated(informer.resolver.current(), subjects))
            return [f"gateway {each}: {UNCONFIRMED}" for each in gateways]

        await poll.wait_until_clear(find_obstacles)
        if (admitted_at := Revision(self._inputs.admitted_at)) > revision:
            nodes = {node for each in subjects for node in informer.nodes.counts.get(each, ())}
            fanout = Fanout(self._bus, AGENT_POLICY_WAIT, AwaitPolicy(admitted_at, AGENT_SECONDS, RuleNeeds()))
            await poll.run(fanout, nodes, lambda _, response: first_obstacle(response, subjects))

    async def notify_agents(self) -> None:
        """Tell agents about changed denials, and then admit their clients, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(
                AdmissionWriter(self._bus, self._informer, lambda: self._admissions, self._computed).run()
            )
            await self._notify_agents()

    async def _notify_agents(self) -> None:
        """Send each change once. An agent that misses it polls."""
        told: dict[GatewayNode, Revision] = {}
        while True:
            await self._computed.wait_until(lambda: self._changed_at != told)  # noqa: B023 (awaited at once)
            nodes = {place.node for place, at in self._changed_at.items() if told.get(place) != at}
            told = dict(self._changed_at)
            request = AwaitDenials(self._informer.revision, timeout_seconds=0)
            await Fanout(self._bus, AGENT_DENIALS_WAIT, request).gather(nodes, AGENT_SECONDS)

    async def prune(self) -> None:
        """Delete the backends of gateways that have left their nodes, until cancelled."""
        informer = self._informer
        while True:
            await self._computed.wait_until(lambda: bool(self._inputs.records))
            await asyncio.sleep(PRUNE_SECONDS)
            gone = await informer.turns.run(lambda: [e for e in self._inputs.records if not self._has_replica(e)])
            try:
                await informer.etcd.delete_many([*map(self._key_of, gone)])
            except (KvstoreError, Unavailable) as error:
                log.warning("failed to delete the backends of former gateway replicas, will retry: %s", error)
