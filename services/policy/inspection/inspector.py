"""Handles queries about the current effect of policies (:mod:`cilia.contracts.inspection`).

A query can cover all policies. It releases the lock on the policy engine after every few policies,
so that a long listing does not delay a change.
"""

import asyncio
import re
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence, Set
from dataclasses import replace
from functools import cache, partial
from itertools import islice
from typing import Final, TypeVar

from msgspec import structs

from cilia.bus.rpc.calls import Calls
from cilia.contracts import inspection
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.inspection import (
    Condition,
    FindIsolation,
    IdlePolicies,
    InspectPolicies,
    Isolation,
    Isolations,
    PolicyState,
    PolicyStates,
    PolicySummary,
    SelectorUse,
    SelectorUses,
    Spread,
)
from cilia.contracts.messages import Empty
from cilia.contracts.tables import PolicyObject, policy_name
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.rules import Clusters, Selector, ServiceReference
from cilia.model.policy.engine.service_peers import peers_of
from cilia.model.policy.explain.mismatch import describe_selector, describe_service
from cilia.model.policy.explain.subjects import find_isolation, guess_label
from cilia.model.policy.language.enforcement import KEY as ENFORCEMENT_KEY
from cilia.model.policy.language.enforcement import Enforcement
from cilia.model.policy.language.name_warnings import stored_policy_warnings
from cilia.model.policy.stored.recovery import load_policy
from cilia.runtime.concurrency.time_slice import TimeSlice, run_sliced
from services.policy.changes.layer7 import stored_layer7_warnings
from services.policy.changes.plan import object_key
from services.policy.changes.warnings import tier_warnings
from services.policy.hosts.progress import Unsettled, find_lacking, find_unsettled, select_nodes, with_host_problem
from services.policy.inspection.traits import Traits, find_conditions, read_traits
from services.policy.realisation.waiter import RevisionWaiter
from services.policy.resolution.informer import PolicyInformer
from services.policy.resolution.pod_criteria import PendingPolicies

T = TypeVar("T")
R = TypeVar("R")

BATCH_SIZE: Final = 64
"""The number of policies or identities that are examined before the engine is released."""
CONFIRM_SECONDS: Final = 0.8
"""Timeout for polling nodes that appear to lag, because an acknowledgement may have been lost."""
READ_AHEAD_SECONDS: Final = 2.0
"""Delay after a change, so that reading ahead does not compete with enforcing it."""
MAX_STRAGGLERS: Final = 3
MAX_HINTS: Final = 10
MAX_AUTHENTICATING: Final = 100
_NAMES_API_SERVER: Final = re.compile(r'Entities":\s*\[[^\]]*"kube-apiserver"')


class Inspector:
    """Handles queries about the policies in the informer's cache."""

    def __init__(self, informer: PolicyInformer, waiter: RevisionWaiter) -> None:
        self._informer = informer
        self._waiter = waiter
        self._traits: dict[str, Traits] = {}
        self._pending = PendingPolicies(informer)

    @property
    def calls(self) -> Calls:
        """The calls, for :func:`cilia.bus.rpc.calls.serve`."""
        return {
            **inspection.POLICY_STATES.handled_by(self.states),
            **inspection.POLICY_SUMMARY.handled_by(self.summary),
            **inspection.POLICY_IDLE.handled_by(self.idle_policies),
            **inspection.POLICY_SELECTORS.handled_by(self.selectors),
            **inspection.POLICY_ISOLATION.handled_by(self.isolating_policies),
        }

    async def read_ahead(self) -> None:
        """Parse changed policies until cancelled; thousands at once would time a query out."""
        informer, ledger = self._informer, self._informer.ledger
        await informer.ready.wait()
        while True:
            state = ledger.start_revision, ledger.newest
            await self._read_traits(InspectPolicies(tuple(informer.stored)))
            while state == (ledger.start_revision, ledger.newest):
                await informer.progressed.wait()
            await asyncio.sleep(READ_AHEAD_SECONDS)

    async def states(self, request: InspectPolicies) -> PolicyStates:
        """Return the states of the requested policies."""
        policies, late = await self._read_traits(request), set(await self._waiter.stragglers(CONFIRM_SECONDS))
        hosts = self._informer.hosts
        has_hosts = any(each.node_selectors or key in hosts.stored.containing for key, each in policies.items())
        unsettled = await run_sliced(find_unsettled(hosts, hosts.names if has_hosts else ()))
        spreads = await self._rollout_progress(policies, late, unsettled) if request.counts_nodes else {}
        states, current = await self._states(policies, late, unsettled), self._informer.resolver.current
        await self._pending.add_late_nodes(states, spreads)
        layer7 = await stored_layer7_warnings(self._informer, spreads)
        async for key, found in self._map_in_batches([*spreads], lambda key: stored_policy_warnings(current(), key)):
            states[key] = structs.replace(states[key], warnings=layer7.get(key, ()) + found + policies[key].warnings)
        for key, found in (await tier_warnings(self._informer, spreads, {})).items():
            states[key] = structs.replace(states[key], warnings=states[key].warnings + found)
        return PolicyStates(states, spreads)

    async def summary(self, _: Empty) -> PolicySummary:
        """Return a summary of the state of all policies."""
        policies = await self._read_traits(InspectPolicies(tuple(self._informer.stored)))
        if ENFORCEMENT_KEY in policies and Condition.UNREADABLE not in policies[ENFORCEMENT_KEY].conditions:
            del policies[ENFORCEMENT_KEY]
        late, conditions = await asyncio.gather(
            self._waiter.stragglers(CONFIRM_SECONDS), self._count_conditions([*policies.values()])
        )
        cluster = self._enforcement()
        return PolicySummary(
            cluster.mode.value,
            cluster.audit,
            self._informer.ledger.newest,
            len(policies),
            dict(conditions),
            tuple(sorted({*late}.union(*(await self._pending.find_nodes(policies)).values()))),
            tuple(self._informer.nodes.nodes),
            authenticating=() if cluster.audit or cluster.mode is Mode.NEVER else await self._authenticating(policies),
            settings=await self._informer.turns.run(self._settings),
        )

    def _settings(self) -> inspection.EngineSettings:
        options = self._informer.resolver.current().options
        barred, shared = tuple(sorted(map(str, options.barred))), options.shared_secret_namespaces
        namespaces = None if shared is None else tuple(sorted(shared))
        networks = self._informer.resolver.current().cluster_networks
        return inspection.EngineSettings(barred, options.probes_pass, options.http_normalize_path, namespaces, networks)

    async def idle_policies(self, request: InspectPolicies) -> IdlePolicies:
        """Return the requested policies that select no endpoint, with label hints for the first
        few.
        """
        policies = await self._read_traits(request)
        states = await self._states(policies, late=set(), unsettled={})
        hints = {key: "" for key, state in states.items() if Condition.IDLE in state.conditions}

        def guess(key: str) -> str:
            engine, living = self._informer.resolver.current(), self._informer.nodes.counts
            return max((guess_label(engine, each, living) for each in policies[key].subjects or ()), default="")

        hints |= {key: hint async for key, hint in self._map_in_batches([*hints][:MAX_HINTS], guess)}
        conditions = tuple({each for state in states.values() for each in state.conditions})
        is_named = any(_NAMES_API_SERVER.search(each.row.document) for each in policies.values())
        lacks_api_server = is_named and not await self._informer.turns.run(self._informer.resolver.has_api_server)
        return IdlePolicies(hints, conditions, lacks_api_server)

    async def selectors(self, request: InspectPolicies) -> SelectorUses:
        """Return how many identities and endpoints each selector of the requested policies
        matches.
        """
        policies = (await self._read_traits(request)).values()
        rows = [each.row for each in policies if each.subjects is not None]
        found = await asyncio.to_thread(lambda: [each for row in rows for each in _selectors_of(row)])
        selected = self._map_in_batches(found, lambda each: self._select(self._peer_selectors(each[2])))
        uses = [
            SelectorUse(key, field, _describe(selector), len(identities), endpoints)
            async for (key, field, selector), (identities, endpoints) in selected
        ]
        return SelectorUses(tuple(uses))

    async def isolating_policies(self, request: FindIsolation) -> Isolations:
        """Return the policies that isolate each of the requested identities."""
        current = self._informer.resolver.current

        async def find(*, egress: bool) -> dict[Identity, Isolation]:
            found = self._map_in_batches(
                request.identities, lambda each: find_isolation(current(), each, egress=egress)
            )
            return {subject: isolation async for subject, isolation in found if isolation is not None}

        return Isolations(await find(egress=False), await find(egress=True))

    async def _states(
        self, policies: Mapping[str, Traits], late: Set[NodeName], unsettled: Unsettled
    ) -> dict[str, PolicyState]:
        cluster, states, time_slice = self._enforcement(), {}, TimeSlice()
        selected = self._map_in_batches([*policies], lambda key: self._select(policies[key].subjects or ()))
        async for key, (identities, pods) in selected:
            traits, hosts = policies[key], self._informer.hosts
            nodes = select_nodes(hosts, traits.node_selectors)
            endpoints, lacking = pods + len(nodes), [each.node for each in find_lacking(hosts, key, nodes, unsettled)]
            has_subjects = traits.subjects is not None
            stragglers = await self._find_lagging_nodes(late, key, identities if has_subjects else None, time_slice)
            stragglers = tuple(sorted({*stragglers, *lacking})[:MAX_STRAGGLERS])
            conditions = find_conditions(traits, cluster, endpoints=endpoints, is_late=bool(stragglers))
            states[key] = PolicyState(conditions, endpoints if has_subjects else None, stragglers, traits.unenforced)
            await time_slice.maybe_yield()
        return states

    async def _authenticating(self, policies: Mapping[str, Traits]) -> tuple[str, ...]:
        """Return the names of the policies that make an endpoint require authentication."""
        keys = sorted(key for key, traits in policies.items() if traits.authenticating)
        selected = self._map_in_batches(keys, lambda key: self._select(policies[key].authenticating))
        return tuple([policy_name(key) async for key, (_, endpoints) in selected if endpoints][:MAX_AUTHENTICATING])

    async def _count_conditions(self, policies: Sequence[Traits]) -> Counter[str]:
        informer, cluster = self._informer, self._enforcement()

        def has_pod(traits: Traits) -> bool:
            select, living = informer.resolver.current().select, informer.nodes.counts
            return any(each in living for selector in traits.subjects or () for each in select(selector))

        counts = Counter[str]()
        async for traits, found in self._map_in_batches(policies, has_pod):
            endpoints = found or len(select_nodes(informer.hosts, traits.node_selectors))
            counts.update(find_conditions(traits, cluster, endpoints=endpoints, is_late=False))
        return counts

    async def _rollout_progress(
        self, policies: Mapping[str, Traits], late: Set[NodeName], unsettled: Unsettled
    ) -> dict[str, Spread]:
        counts, spreads, time_slice = self._informer.nodes.counts, {}, TimeSlice()
        is_proven = cache(self._informer.ledger.is_confirmed)  # many policies are of one revision
        selected = self._map_in_batches([*policies], lambda key: self._select(policies[key].subjects or ()))
        async for key, (identities, _) in selected:
            nodes, revision, lacking = set[NodeName](), self._revision_of(key), set[NodeName]()
            for each in identities:
                nodes.update(counts.get(each, ()))
                await time_slice.maybe_yield()
            for node in nodes & late:
                if not is_proven(node, revision):
                    lacking.add(node)
                await time_slice.maybe_yield()
            spreads[key] = Spread(len(nodes), len(lacking))
            hosts, selectors = self._informer.hosts, policies[key].node_selectors
            if selectors or (unsettled and key in hosts.stored.containing):
                behind = find_lacking(hosts, key, chosen := select_nodes(hosts, selectors), unsettled)
                lacking.update(each.node for each in behind)
                spreads[key] = with_host_problem(hosts, Spread(len(nodes | chosen | lacking), len(lacking)), behind)
            await time_slice.maybe_yield()
        return spreads

    def _select(self, selectors: Iterable[Selector]) -> tuple[Set[Identity], int]:
        """Return the identities that any of the selectors matches, and their number of
        endpoints.
        """
        engine, counts = self._informer.resolver.current(), self._informer.nodes.counts
        identities = {identity for selector in selectors for identity in engine.select(selector)}
        return identities, sum(sum(counts[identity].values()) for identity in identities if identity in counts)

    def _peer_selectors(self, named: Selector | ServiceReference) -> list[Selector]:
        """Return a selector unchanged, or the selectors of a ``toServices`` reference's
        backends.
        """
        if isinstance(named, Selector):
            return [named]
        services = self._informer.resolver.current().services
        return [peer for each in services.find([named]) for peer in peers_of(services.parts_of(each), deny=True)]

    async def _find_lagging_nodes(
        self, late: Set[NodeName], key: str, subjects: Set[Identity] | None, time_slice: TimeSlice
    ) -> tuple[NodeName, ...]:
        """Return the first late nodes that lack a policy, or the enforcement mode."""
        informer, revision, lacking = self._informer, self._revision_of(key), list[NodeName]()
        nodes = set(late if subjects is None else ())
        for subject in subjects if late and subjects else ():
            nodes |= informer.nodes.counts.get(subject, {}).keys() & late
            await time_slice.maybe_yield()
        for node in sorted(nodes):
            if len(lacking) < MAX_STRAGGLERS and not informer.ledger.is_confirmed(node, revision):
                lacking.append(node)
            await time_slice.maybe_yield()
        return tuple(lacking)

    def _revision_of(self, key: str) -> Revision:
        stored = self._informer.stored
        return max((stored[each].revision for each in (key, ENFORCEMENT_KEY) if each in stored), default=Revision(0))

    def _enforcement(self) -> Enforcement:
        stored = self._informer.stored.get(ENFORCEMENT_KEY)
        return (stored and read_traits(stored.row).enforcement) or Enforcement()

    async def _read_traits(self, request: InspectPolicies) -> dict[str, Traits]:
        """Return the traits of the policies that a request names, by key."""
        await self._informer.reach_hosts(request.at_least)
        stored, known = self._informer.stored, self._traits
        rows = {key: stored[key].row for key in request.keys if key in stored}
        for key, document in request.proposed.items():
            kind, namespace, name = (*key.split("/", 2), "", "")[:3]
            rows[key] = PolicyObject(kind, namespace, name, document)
        found = {key: known[key] for key, row in rows.items() if key in known and known[key].row == row}
        read = partial(read_traits, has_host_firewall=self._informer.hosts.is_enabled)
        found |= await asyncio.to_thread(lambda: {key: read(rows[key]) for key in rows if key not in found})
        self._traits |= found
        if len(self._traits) > 2 * len(stored):
            self._traits = {key: traits for key, traits in self._traits.items() if key in stored}
        return {key: found[key] for key in rows}

    async def _map_in_batches(self, items: Sequence[T], look: Callable[[T], R]) -> AsyncIterator[tuple[T, R]]:
        """Yield each item with the result of ``look``, holding the engine for one batch at a
        time.
        """
        left = iter(items)
        for _ in range(0, len(items), BATCH_SIZE):
            for pair in await self._informer.turns.run(
                lambda: [(each, look(each)) for each in islice(left, BATCH_SIZE)]
            ):
                yield pair


def _describe(named: Selector | ServiceReference) -> str:
    return describe_selector(named) if isinstance(named, Selector) else f"service {describe_service(named)}"


def _selectors_of(row: PolicyObject) -> Iterable[tuple[str, str, Selector | ServiceReference]]:
    """Return key, field and selector of each selector of a policy, once."""
    key, found = object_key(row), list[tuple[str, str, Selector | ServiceReference]]()
    for spec in load_policy(row).policy.all_specs:
        if not spec.subject.is_node_selector:
            found.append((key, "subject", replace(spec.subject, clusters=Clusters.LOCAL)))
        found += [(key, rule.path, peer) for rule in spec.rules for peer in rule.peers or ()]
        found += [(key, rule.path, service) for rule in spec.rules for service in rule.services]
    return dict.fromkeys(found)
