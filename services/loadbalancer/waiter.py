"""Lets clients wait until every node has programmed a given change of Services.

Nodes are polled only while a client waits, and all at once, so hung agents delay no others. The
clients that wait for a whole revision share one request per node. A client that names its objects
has its own requests, so that it does not depend on other objects.
"""

import asyncio
import logging
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import chain, islice
from typing import Final

from msgspec.structs import replace

from cilia.bus import Bus
from cilia.bus.rpc.fanout import Fanout
from cilia.bus.rpc.node_poll import MAX_REASONS, NO_RESPONSE, NodePoll, summarize_reasons
from cilia.contracts.announcement_objects import ANNOUNCEMENT_KINDS
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.loadbalancer import AGENT_SERVICES_AWAIT, AwaitServices, ServicesInForce
from cilia.contracts.realisation import NodeRealised, Realised, WaitRealised
from cilia.contracts.services import SHARDS
from cilia.runtime.concurrency.notify import Broadcast, Wakeup, finishes_within
from cilia.runtime.errors import Failure, Refused, Unavailable
from cilia.table.heads import Heads
from services.loadbalancer.advertising.publication import NOT_PERMITTED
from services.loadbalancer.egress.derivation import KEY_PREFIX
from services.loadbalancer.egress_checks import EgressWait
from services.loadbalancer.informer import Informer
from services.loadbalancer.serving.waits import GatewayWait
from services.loadbalancer.tables.change_scope import describe_unready, find_scope

log = logging.getLogger(__name__)

MAX_SECONDS: Final = 60.0
REQUEST_SECONDS: Final = 1.0
POLL_SECONDS: Final = 0.25


@dataclass(slots=True)
class _ObjectWait:
    """The progress of a wait for named objects."""

    gateways: GatewayWait
    egress: EgressWait
    unready: tuple[str, ...] = ()
    poll: NodePoll = field(default_factory=NodePoll)
    done: dict[str, ServicesInForce] = field(default_factory=dict)
    announced: set[str] = field(default_factory=set)

    def find_obstacle(self, node: NodeName, response: ServicesInForce | Refused) -> str:
        """Record a response. An address is reachable as soon as one node announces it."""
        if isinstance(response, Refused):
            return response.problem.message
        if not response.complete:
            return response.obstacle or NO_RESPONSE
        self.announced.update(each for each, problem in response.announcements.items() if not problem)
        for each, problem in response.announcements.items():
            if each not in self.announced:
                return f"no node announces {each}: {problem}"
        self.done[node] = response
        return ""


class Waiter:
    """Handles ``loadbalancer.wait`` requests. The supervisor must run ``run``."""

    def __init__(self, bus: Bus, informer: Informer) -> None:
        self._bus, self._informer = bus, informer
        self._wanted: list[Revision] = []
        self._answers: dict[str, tuple[Revision, ServicesInForce]] = {}
        self._requested: set[str] = set()
        self._wakeup, self._answered = Wakeup(), Broadcast()

    async def wait(self, request: WaitRealised) -> Realised:
        """Reply when all nodes have programmed the revision, or with the stragglers on timeout."""
        revision, requested_ns = request.revision, time.time_ns()
        seconds = min(max(request.timeout_seconds, 0.0), MAX_SECONDS)
        if request.keys:
            state = _ObjectWait(
                GatewayWait(self._informer, revision, request.keys), EgressWait(self._informer, request.keys)
            )
            keys = tuple(key for key in state.gateways.other_keys if not key.startswith(KEY_PREFIX))
            is_complete = await finishes_within(seconds, self._wait_for_objects(revision, keys, state))
            timed = self._with_times(revision or self._informer.revision, requested_ns, state.done | state.egress.done)
            reasons = state.unready + summarize_reasons(state.poll.late) + state.egress.reasons
            reasons += tuple(sorted(filter(None, state.gateways.reasons.values()))[:MAX_REASONS])
            late = set(state.poll.late).union(state.egress.poll.late, *state.gateways.late.values())
            return replace(timed, complete=is_complete, stragglers=tuple(sorted(late)), reasons=reasons)
        with ExitStack() as stack:
            try:
                async with asyncio.timeout(seconds):
                    revision = await self._wait_revision(revision)
                    await self._informer.barrier.wait_for()  # the list of nodes may be incomplete
                    stack.enter_context(self._track_revision(revision))
                    await self._wait_for_nodes(revision)
            except TimeoutError:
                return self._progress(revision or self._informer.revision, requested_ns, is_complete=False)
            return self._progress(revision, requested_ns, is_complete=True)

    async def run(self) -> None:
        """Poll the nodes that clients are waiting for, until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                await self._wakeup.wait(POLL_SECONDS if self._wanted else None)
                async with self._informer.turn:
                    topology = self._informer.cache.topology
                    self._answers = {node: each for node, each in self._answers.items() if topology.is_live(node)}
                    late = filter(topology.is_live, self._lagging_nodes(max(self._wanted))) if self._wanted else ()
                    if nodes := [NodeName(node) for node in late if node not in self._requested]:
                        self._requested.update(nodes)
                        group.create_task(self._poll_nodes(nodes, max(self._wanted)))
                self._answered.notify()  # a node may have been removed

    async def _wait_for_objects(self, revision: Revision, keys: tuple[str, ...], state: _ObjectWait) -> None:
        informer, cache, gateways = self._informer, self._informer.cache, state.gateways
        await self._wait_revision(revision)
        await informer.barrier.wait_for()
        changes_announcements = any(key.partition("/")[0] in ANNOUNCEMENT_KINDS for key in keys)
        while True:
            async with informer.turn:
                scope = find_scope(cache, keys)
                gateways.find_gateways(scope.names)
                scope = replace(scope, names=tuple(sorted(gateways.services.union(scope.names))))
                nodes = [*map(NodeName, cache.topology.sites)] if keys or scope.names else []
                state.unready = tuple(
                    islice(chain(describe_unready(cache, keys), gateways.describe_unready()), MAX_REASONS)
                )
            may_be_announced = cache.tables.cluster_ip_adverts or cache.catalog.public.keys() & scope.names
            if informer.publication.is_refused:
                state.unready += (NOT_PERMITTED,) if changes_announcements and cache.advertising.specs else ()
            elif changes_announcements or (cache.advertising.specs and may_be_announced):
                scope = replace(scope, announcements=informer.publication.last_change)
            if not state.unready:
                break
            await asyncio.sleep(POLL_SECONDS)
        # A later revision may have brought the address that an object was waiting for.
        services, backends = (
            _required_sequences(each.changelog.heads, informer.revision) for each in informer.publishers
        )
        fanout = Fanout(self._bus, AGENT_SERVICES_AWAIT, AwaitServices(services, backends, REQUEST_SECONDS / 2, scope))
        await state.poll.run(fanout, nodes, state.find_obstacle)
        await self._wait_for_gateways(state)
        await state.egress.run()

    async def _wait_for_gateways(self, state: _ObjectWait) -> None:
        await state.gateways.wait_for_replicas()
        for node, confirmed_ns in state.gateways.confirmed.items():
            state.done[node] = replace(state.done.get(node, ServicesInForce(True)), realised_ns=confirmed_ns)
        while True:
            async with self._informer.turn:
                state.unready = tuple(islice(state.gateways.describe_unprogrammed(), MAX_REASONS))
            if not state.unready:
                return
            await self._informer.progressed.wait()

    async def _wait_revision(self, revision: Revision) -> Revision:
        while True:
            try:
                if (now := await self._informer.catch_up()) >= revision:
                    return revision or now
            except Unavailable as error:
                log.info(
                    "failed to catch up with etcd while a client waits for a Service change, will retry: %s", error
                )
            await asyncio.sleep(POLL_SECONDS)

    @contextmanager
    def _track_revision(self, revision: Revision) -> Iterator[None]:
        if not self._wanted:
            self._answers.clear()  # a node may have booted since
        self._wanted.append(revision)
        self._wakeup.set()
        try:
            yield
        finally:
            self._wanted.remove(revision)

    async def _wait_for_nodes(self, revision: Revision) -> None:
        while True:
            async with self._informer.turn:
                late = self._lagging_nodes(revision)
            if not late:
                return
            for node in late:
                while node in self._informer.cache.topology.sites and not self._has_revision(node, revision):
                    await self._answered.wait()

    def _has_revision(self, node: str, revision: Revision) -> bool:
        return node in self._answers and self._answers[node][0] >= revision

    def _lagging_nodes(self, revision: Revision) -> list[str]:
        return [node for node in self._informer.cache.topology.sites if not self._has_revision(node, revision)]

    async def _poll_nodes(self, nodes: list[NodeName], revision: Revision) -> None:
        def record(node: NodeName, answer: ServicesInForce | Failure) -> None:
            self._requested.discard(node)
            if isinstance(answer, Failure):
                log.debug("failed to ask node %s which Service changes it has programmed: %s", node, answer)
            elif answer.complete:
                self._answers[node] = revision, answer
                self._answered.notify()
                if max(self._wanted, default=revision) > revision:
                    self._wakeup.set()

        services, backends = (_required_sequences(each.changelog.heads, revision) for each in self._informer.publishers)
        request = AwaitServices(services, backends, REQUEST_SECONDS)
        await Fanout(self._bus, AGENT_SERVICES_AWAIT, request).stream(nodes, 2 * REQUEST_SECONDS, record)

    def _progress(self, revision: Revision, requested_ns: int, *, is_complete: bool) -> Realised:
        done = {node: response for node, (at, response) in self._answers.items() if at >= revision}
        stragglers = tuple(map(NodeName, sorted(self._lagging_nodes(revision))))
        return replace(self._with_times(revision, requested_ns, done), complete=is_complete, stragglers=stragglers)

    def _with_times(self, revision: Revision, requested_ns: int, done: dict[str, ServicesInForce]) -> Realised:
        since_ns, heard_ns = self._informer.cache.recent.get(revision, (requested_ns, 0))
        nodes = tuple(
            NodeRealised(NodeName(node), response.endpoints, max(response.realised_ns - since_ns, 0) / 1e6)
            for node, response in sorted(done.items())
        )
        return Realised(revision, False, nodes, (), max(heard_ns - since_ns, 0) / 1e6)


def _required_sequences(heads: Heads, revision: Revision) -> dict[str, Revision]:
    """Return the sequence that each shard must reach to contain all changes up to ``revision``.

    It is no later than the shard's last change, so that an agent need not wait for a beacon.
    """
    changed = dict(heads.since(heads.start))
    return {shard: Revision(min(changed.get(shard, heads.start), revision)) for shard in map(str, range(SHARDS))}
