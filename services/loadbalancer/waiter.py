"""Lets clients wait until every node has programmed a given change of Services.

Nodes are polled only while a client waits, and all at once, so hung agents delay no others. The
clients that wait for a whole revision share one request per node. A client that names its objects
has its own requests, so that it does not depend on other objects.
"""

import asyncio
import logging
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import chain, islice
from typing import Any, Final

from msgspec.structs import replace

from cilia.bus.rpc.fanout import Fanout
from cilia.bus.rpc.node_poll import MAX_REASONS, NO_RESPONSE, NodePoll, poll_until, wait_seconds
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.loadbalancer import AGENT_SERVICES_AWAIT, AwaitServices, ServiceScope, ServicesInForce
from cilia.contracts.realisation import NodeRealised, Realised, WaitRealised
from cilia.contracts.services import SHARDS
from cilia.model.balancing.pod_criteria import spec_criteria
from cilia.model.label_filter import shared_label_filter
from cilia.runtime.concurrency.notify import Broadcast, Wakeup
from cilia.runtime.errors import Failure, Unavailable
from cilia.store.replica.relabelling import Pending, read_relabelling, select_pending, wait_relabelled
from cilia.table.heads import Heads
from services.loadbalancer.feature import Feature, FeatureWait
from services.loadbalancer.informer import Informer
from services.loadbalancer.tables.change_scope import describe_unready, find_scope

log = logging.getLogger(__name__)

REQUEST_SECONDS: Final = 1.0
POLL_SECONDS: Final = 0.25


class _ObjectWait:
    """One client's wait for named objects."""

    def __init__(self, informer: Informer, keys: Collection[str], features: Sequence[FeatureWait]) -> None:
        self._informer, self._features = informer, features
        owned = {key for each in features for key in each.owned}
        self._keys = [key for key in keys if key not in owned]
        self._poll, self._scope, self._nodes = NodePoll(), ServiceScope(), list[NodeName]()
        self.done: dict[str, ServicesInForce] = {}

    async def run(self) -> None:
        """Wait until the objects are ready, then for the nodes, and then for each feature."""
        await self._poll.wait_until_clear(self._update_scope)
        # A later revision may have brought the address that an object was waiting for.
        request = _await_request(self._informer, self._informer.revision, REQUEST_SECONDS / 2, self._scope)
        await self._poll.run(request, self._nodes, self._find_obstacle)
        for feature in self._features:
            await feature.run(self.done)

    def with_stragglers(self, progress: Realised) -> Realised:
        """Add the nodes that have not confirmed the change, and the reasons."""
        late, reasons = set(self._poll.late), self._poll.reasons
        for nodes, texts in (each.describe_progress() for each in self._features):
            late.update(nodes)
            reasons += texts
        return replace(progress, stragglers=tuple(sorted(late)), reasons=reasons)

    async def _update_scope(self) -> list[str]:
        """Find what the nodes must confirm. Return why the objects cannot work yet."""
        async with self._informer.turn:
            cache = self._informer.cache
            scope = find_scope(cache, self._keys)
            added = [name for each in self._features for name in each.find_services(scope.names)]
            self._scope = replace(scope, names=tuple(sorted({*scope.names, *added})))
            for feature in self._features:
                self._scope = feature.extend_scope(self._scope)
            self._nodes = [*map(NodeName, cache.topology.sites)] if self._keys or self._scope.names else []
            unready = chain(describe_unready(cache, self._keys), *(each.describe_unready() for each in self._features))
            return list(islice(unready, MAX_REASONS))

    def _find_obstacle(self, node: NodeName, response: ServicesInForce) -> str:
        if not response.complete:
            return response.obstacle or NO_RESPONSE
        for feature in self._features:
            if obstacle := feature.find_obstacle(response):
                return obstacle
        self.done[node] = response
        return ""


class Waiter:
    """Handles ``loadbalancer.wait`` requests. The supervisor must run ``run``."""

    def __init__(self, informer: Informer, features: Sequence[Feature[Any]]) -> None:
        self._informer, self._features = informer, features
        self._wanted: list[Revision] = []
        self._answers: dict[str, tuple[Revision, ServicesInForce]] = {}
        self._requested: set[str] = set()
        self._wakeup, self._answered = Wakeup(), Broadcast()

    async def wait(self, request: WaitRealised) -> Realised:
        """Reply when all nodes have programmed the revision, or with the stragglers on timeout."""
        deadline = asyncio.get_running_loop().time() + wait_seconds(request.timeout_seconds)
        progress = await self._wait_for_revision(request)
        return await wait_relabelled(progress, partial(self._read_pending, request.keys), deadline)

    async def _read_pending(self, keys: Collection[str] | None) -> Pending:
        """Return the label keys of some objects (None: all) that pods' identities still lack."""
        informer = self._informer
        record = await read_relabelling(informer.etcd, informer.keys)
        if not record.pending:
            return {}
        async with informer.turn:
            stored = informer.cache.catalog.objects
            found = filter(None, map(stored.get, keys)) if keys else stored.values()
            criteria = {criterion for each in found for criterion in spec_criteria(each.spec)}
        return select_pending(record, shared_label_filter(record.rules).select_criteria(criteria))

    async def _wait_for_revision(self, request: WaitRealised) -> Realised:
        informer, revision, keys, requested_ns = self._informer, request.revision, request.keys, time.time_ns()
        features = [each.begin_wait(revision, keys) for each in self._features] if keys else []
        objects, is_complete = _ObjectWait(informer, keys, features) if keys else None, False
        with ExitStack() as stack:
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_seconds(request.timeout_seconds)):
                    await poll_until(partial(self._has_caught_up, revision), max_delay_seconds=POLL_SECONDS)
                    revision = revision or informer.revision
                    await informer.barrier.wait_for()  # the list of nodes may be incomplete
                    if objects:
                        await objects.run()
                    else:
                        stack.enter_context(self._track_revision(revision))
                        await self._wait_for_nodes(revision)
                    is_complete = True
            progress = Realised(revision or informer.revision, is_complete)
            if objects:
                return objects.with_stragglers(self._with_times(progress, requested_ns, objects.done))
            done = {node: response for node, (at, response) in self._answers.items() if at >= progress.revision}
            stragglers = tuple(map(NodeName, sorted(self._lagging_nodes(progress.revision))))
            return replace(self._with_times(progress, requested_ns, done), stragglers=stragglers)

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

    async def _has_caught_up(self, revision: Revision) -> bool:
        try:
            return await self._informer.catch_up() >= revision
        except Unavailable as error:
            log.info("failed to catch up with etcd while a client waits for a Service change, will retry: %s", error)
            return False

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

        await _await_request(self._informer, revision, REQUEST_SECONDS).stream(nodes, 2 * REQUEST_SECONDS, record)

    def _with_times(self, progress: Realised, requested_ns: int, done: dict[str, ServicesInForce]) -> Realised:
        since_ns, heard_ns = self._informer.cache.recent.get(progress.revision, (requested_ns, 0))
        nodes = tuple(
            NodeRealised(NodeName(node), response.endpoints, max(response.realised_ns - since_ns, 0) / 1e6)
            for node, response in sorted(done.items())
        )
        return replace(progress, nodes=nodes, storing_milliseconds=max(heard_ns - since_ns, 0) / 1e6)


def _await_request(
    informer: Informer, revision: Revision, seconds: float, scope: ServiceScope | None = None
) -> Fanout[AwaitServices, ServicesInForce]:
    services, backends = (_required_sequences(each.changelog.heads, revision) for each in informer.publishers)
    return Fanout(informer.bus, AGENT_SERVICES_AWAIT, AwaitServices(services, backends, seconds, scope))


def _required_sequences(heads: Heads, revision: Revision) -> dict[str, Revision]:
    """Return the sequence that each shard must reach to contain all changes up to ``revision``.

    It is no later than the shard's last change, so that an agent need not wait for a beacon.
    """
    changed = dict(heads.since(heads.start))
    return {shard: Revision(min(changed.get(shard, heads.start), revision)) for shard in map(str, range(SHARDS))}
