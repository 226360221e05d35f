"""Lists the nodes that must confirm a new pod's identity before the pod may talk to their pods.

The pod's own agent requests the confirmations (services/agent/core/endpoint/holds.py). A node that
lags still enforces policies that were replaced or deleted, so those count for it too. If this
replica does not have those policies, the lagging node must confirm every pod.

A new pod has no old denials to keep (services/agent/core/policy/postponement.py). If a change may
have moved one of its denials to the other end, all lagging nodes must therefore confirm it.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Final

from msgspec.structs import asdict

from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.labels import BadLabel, Labels, parse_labels
from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.realisation import ConfirmingNodes, Realised, WaitKnown
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.rules import Spec
from cilia.model.policy.engine.selectors import make_peer
from cilia.model.policy.engine.wrong_verdicts import gives_wrong_verdict
from cilia.model.policy.language.enforcement import KEY as ENFORCEMENT_KEY
from cilia.model.policy.stored.recovery import load_policy
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.concurrency.time_slice import run_sliced
from cilia.runtime.errors import Refused
from services.policy.resolution.informer import PolicyInformer
from services.policy.resolution.lagging_peers import LaggingPeerFinder
from services.policy.resolution.parse_cache import ParseCache

MAX_REPLACED_SPECS: Final = 256
POLL_SECONDS: Final = 0.3
MANY_NODES: Final = 64
"""More nodes than this may need over POLL_SECONDS, so they are polled in the background."""
LONG_POLL_SECONDS: Final = 10.0
AWAITED_POLL_SECONDS: Final = 2.0


class ConfirmingNodeFinder:
    """Handles ``policy.known``.

    Args:
        wait_known: Handles the requests that do not set ``list_confirming``.
        poll: Asks the nodes that may lag for their revision, for at most the given seconds.
        find_gateways: Returns the nodes whose gateways deny an identity some backend.
    """

    def __init__(
        self,
        informer: PolicyInformer,
        wait_known: Callable[[WaitKnown], Awaitable[Realised]],
        poll: Callable[[float], Awaitable[object]],
        find_gateways: Callable[[Identity], Iterable[NodeName]] = lambda _: (),
    ) -> None:
        self._find_gateways = find_gateways
        self._informer = informer
        self._wait_known = wait_known
        self._poll = poll
        self._polling = asyncio.Lock()
        self._polled = (0, 0)
        """The ledger's start revision and number of unproven nodes before the latest poll."""
        self._needs_poll = Wakeup()
        self._lagging = LaggingPeerFinder(informer, self._needs_poll.set)
        self._parsed = ParseCache()
        self._replaced = deque[Spec](maxlen=MAX_REPLACED_SPECS)
        """Specs that are gone from etcd, but perhaps not from every node."""

    async def list_or_wait(self, request: WaitKnown) -> ConfirmingNodes:
        """Return the nodes that must confirm an identity, or wait until the nodes know it.

        Raises:
            Refused: A label is invalid.
            Unavailable: This replica did not reach the requested revision in time.
        """
        if request.grants:
            return ConfirmingNodes(request.revision, True, lagging=await self._lagging.find(request))
        if not request.list_confirming:
            return ConfirmingNodes(**asdict(await self._wait_known(request)))
        try:
            previous = [parse_labels(each) for each in request.previous_labels]
        except BadLabel as error:
            raise Refused(Problem(ProblemCode.INVALID, str(error), "previous_labels", error.text)) from error
        informer, ledger = self._informer, self._informer.ledger
        await informer.reach_in_time(request.revision)
        unproven = await self._unconfirmed_nodes() if ledger.newest else ()
        nodes, if_lagging = await informer.turns.run(partial(self._find, request, previous))
        nodes.update(node for node in if_lagging - nodes if not ledger.has_realised(node, ledger.newest))
        nodes.update(unproven)
        if informer.hosts.stored.users:
            versions = await informer.turns.run(partial(self._find_host_versions, request, previous))
            nodes |= informer.hosts.stored.nodes_with(versions)
        if ledger.was_changed_by_pods(request.identity):
            nodes.update((await run_sliced(ledger.progress_of_identity(request.identity))).stragglers)
        revision = ledger.revision_of(request.identity)
        if ledger.cautions.is_pending and await informer.turns.run(
            partial(self._has_new_permissions, request.identity)
        ):
            newest, lagging = await self._lagging.find_nodes()
            revision = max(revision, newest)
            nodes.update(lagging)
        return ConfirmingNodes(revision, not nodes, confirming=tuple(sorted(nodes)))

    def _has_new_permissions(self, identity: Identity) -> bool:
        pod = self._informer.resolver.current().peer(identity)
        return pod is not None and self._informer.ledger.cautions.concerns(pod)

    async def poll_many_nodes(self) -> None:
        """Poll nodes in the background until cancelled.

        Many unproven nodes are polled before new pods must ask them, if possible. Nodes that an
        agent waits for are polled because their acknowledgement may be lost.
        """
        ledger = self._informer.ledger
        while True:
            is_needed = await self._needs_poll.wait(LONG_POLL_SECONDS)
            unproven = ledger.unproven if is_needed else ledger.unproven - ledger.absent
            if len(unproven) > MANY_NODES and (is_needed or ledger.newest):
                await self._poll(LONG_POLL_SECONDS)
                await asyncio.sleep(LONG_POLL_SECONDS)
            elif is_needed:
                await self._poll(AWAITED_POLL_SECONDS)

    async def _unconfirmed_nodes(self) -> frozenset[NodeName]:
        """Return the nodes that may enforce policies from before this replica started.

        Polling stops when it makes no progress, so that a dead node does not delay every pod.
        """
        ledger = self._informer.ledger
        if len(unproven := ledger.unproven) > MANY_NODES:
            self._needs_poll.set()
            return unproven
        async with self._polling:  # one poll serves all new pods
            while ledger.unproven and self._polled != (before := (ledger.start_revision, len(ledger.unproven))):
                await self._poll(POLL_SECONDS)
                self._polled = before
        return ledger.unproven

    def _find(self, request: WaitKnown, previous: Iterable[Labels]) -> tuple[set[NodeName], set[NodeName]]:
        """Return the nodes on which stored policies would misjudge a pod, and those on which
        replaced policies would.
        """
        informer, engine = self._informer, self._informer.resolver.current()
        self._read_replaced()
        gateways = set(self._find_gateways(request.identity))
        # The engine includes dry runs, which may never be stored.
        tried = {key for desired in informer.resolver.pending_dry_runs for key in desired}
        pod = engine.peer(request.identity)
        separated = gateways | self._nodes_of(engine.networks.denying(pod)) if pod else set()
        if pod is None or ((engine.audit or engine.mode is Mode.NEVER) and ENFORCEMENT_KEY not in tried):
            return separated, set()
        owners = [make_peer(request.identity, labels, home=engine.home) for labels in previous]
        stored = engine.specs_selecting((pod, *owners))
        stored += (spec for key in tried & informer.stored.keys() for spec in self._specs_of(informer.stored[key].row))
        misjudges = partial(gives_wrong_verdict, pod=pod, previous=owners)
        has_overflowed = len(self._replaced) == MAX_REPLACED_SPECS
        if_lagging = set(informer.nodes.nodes) if has_overflowed else self._nodes_of(filter(misjudges, self._replaced))
        return separated | self._nodes_of(filter(misjudges, stored)), if_lagging

    def _find_host_versions(self, request: WaitKnown, previous: Iterable[Labels]) -> set[Identity]:
        """Return the host versions that would misjudge a pod."""
        engine, found = self._informer.resolver.current(), set[Identity]()
        if pod := engine.peer(request.identity):
            owners = [make_peer(request.identity, labels, home=engine.home) for labels in previous]
            for spec, versions in engine.hosts.specs_selecting((pod, *owners)):
                if gives_wrong_verdict(spec, pod, owners):
                    found |= versions
        return {each for each in found if not engine.hosts.versions[each].audit}

    def _read_replaced(self) -> None:
        rows = self._informer.replaced
        if self._informer.ledger.is_settled:
            rows.clear()
            self._replaced.clear()
        while rows:
            self._replaced.extend(self._specs_of(rows.popleft()))

    def _specs_of(self, row: PolicyObject) -> tuple[Spec, ...]:
        policy = load_policy(row, self._parsed.read).policy
        return () if policy.shadow else policy.specs

    def _nodes_of(self, specs: Iterable[Spec]) -> set[NodeName]:
        """Return the nodes that have a pod to which one of some specs applies."""
        places, engine, nodes = self._informer.nodes, self._informer.resolver.current(), set[NodeName]()
        for selector in {spec.subject for spec in specs}:
            for subject in engine.select(selector):
                nodes.update(places.counts.get(subject, ()))
                if len(nodes) == len(places.nodes):
                    return nodes
        return nodes
