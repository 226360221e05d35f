"""Handles ``policy.wait``: waits until a change is usable, which is more than acknowledged.

An agent acknowledges a rule whose secret is missing, because the rule is enforced: it allows
nothing. Withholding the acknowledgement would delay new pods and all later changes. The nodes are
therefore asked about a change's dependencies, and only while a client waits for that change.
"""

import asyncio
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from functools import partial
from itertools import takewhile
from typing import Final

from msgspec.structs import replace

from cilia.bus.rpc.fanout import Fanout
from cilia.bus.rpc.node_poll import NO_RESPONSE, NodePoll, wait_seconds
from cilia.contracts.agent import (
    AGENT_POLICY_WAIT,
    AGENT_PREFIXES_WAIT,
    AwaitPolicy,
    AwaitPrefixes,
    RuleNeeds,
)
from cilia.contracts.ids import Identity, Revision
from cilia.contracts.realisation import SERVICE_KEYS, Realised, WaitRealised
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.rules import Prefix, Spec
from cilia.model.policy.engine.service_peers import listed_prefixes
from cilia.model.policy.language.enforcement import KEY as ENFORCEMENT_KEY
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.store.replica.relabelling import wait_relabelled
from services.policy.gateways.requests import GatewayDenials
from services.policy.hosts.progress import affected_nodes, wait_for_hosts
from services.policy.realisation.waiter import RevisionWaiter, first_obstacle
from services.policy.resolution.informer import PolicyInformer
from services.policy.resolution.pod_criteria import PendingPolicies

AGENT_SECONDS: Final = 0.5
NO_IDENTITY: Final = "the ipcache lacks the new addresses, which the identity component provides"


@dataclass(frozen=True, slots=True)
class ChangeScope:
    """The things that must work before a change is usable."""

    subjects: set[Identity]
    """Includes the shared sets that the subjects refer to."""
    needs: RuleNeeds
    prefixes: tuple[str, ...]
    """Addresses that must be in the ipcache of the subjects' nodes."""


def scope_of_policies(engine: Engine, keys: Collection[str], changed: Iterable[Identity]) -> ChangeScope:
    """Return the scope of some policies and CIDR groups, whose revision ``changed`` subjects."""
    policies = [*map(engine.policy, keys)]
    specs = [spec for each in policies for spec in each.specs]
    proxied = [rule.layer7 for spec in specs for rule in spec.rules if rule.layer7]
    sets_mode = ENFORCEMENT_KEY in keys
    needs = RuleNeeds(
        dns_proxy=any(spec.has_dns_rule for spec in specs) or (sets_mode and bool(engine.dns_subjects)),
        envoy=bool(proxied),
        secrets=tuple(sorted({str(secret) for rule in proxied for secret in rule.secrets})),
    )
    prefixes = (prefix for each in policies if each.group and not each.group.is_unreadable for prefix in each.prefixes)
    return ChangeScope(_subjects(engine, specs, changed), needs, _texts(prefixes))


def scope_of_services(engine: Engine, keys: Collection[str]) -> ChangeScope:
    """Return the scope of the ``toServices`` rules that some Services and EndpointSlices affect."""
    services, policies, prefixes = engine.services, set[str](), set[Prefix]()
    for key in keys:
        kind, namespace, name = (*key.split("/", 2), "", "")[:3]
        policies |= services.policies_that_may_name(namespace, name if kind == "Service" else "")
        if (part := services.parts.get(key)) and services.is_named(part.service):
            prefixes.update(listed_prefixes(services.parts_of(part.service)))
    specs = [spec for key in policies for spec in engine.policy(key).specs]
    needs = RuleNeeds(dns_proxy=any(rule.dns and rule.services for spec in specs for rule in spec.rules))
    return ChangeScope(_subjects(engine, specs, engine.hosts.versions_of(policies)), needs, _texts(prefixes))


def _subjects(engine: Engine, specs: Iterable[Spec], changed: Iterable[Identity]) -> set[Identity]:
    found = set(changed).union(*map(engine.select, {spec.subject for spec in specs}))
    unused = set(engine.shared_sets.numbers)
    for subject in takewhile(lambda _: unused, found):
        unused.difference_update(engine.shared_sets_of(subject))
    found.update(each for each in engine.shared_sets.numbers if each not in unused)
    return found


def _texts(prefixes: Iterable[Prefix]) -> tuple[str, ...]:
    return tuple(str(each) for each in prefixes if each.prefixlen)


@dataclass(frozen=True, slots=True)
class ChangeWaiter:
    """Waits for changes of policies, and for the effect of Services on ``toServices`` rules."""

    informer: PolicyInformer
    revisions: RevisionWaiter
    gateways: GatewayDenials

    async def wait(self, request: WaitRealised) -> Realised:
        """Wait until a change is usable. On timeout, return the stragglers and their reasons."""
        deadline = asyncio.get_running_loop().time() + wait_seconds(request.timeout_seconds)
        progress = await self._wait_for_nodes(request)
        keys = request.keys or None  # without keys, all earlier changes are awaited too
        return await wait_relabelled(progress, partial(PendingPolicies(self.informer).read_pending, keys), deadline)

    async def _wait_for_nodes(self, request: WaitRealised) -> Realised:
        informer, began = self.informer, asyncio.get_running_loop().time()
        if not informer.hosts.is_enabled:
            return await self._wait_for_pods(request)
        revision, seconds = request.revision or informer.ledger.newest, wait_seconds(request.timeout_seconds)
        reaching = informer.progressed.wait_until(lambda: informer.hosts.revision >= revision)
        if not await finishes_within(max(seconds, AGENT_SECONDS), reaching):
            return Realised(revision, False)
        nodes = affected_nodes(informer.hosts, request.keys or self._keys_at(request.revision))
        left = began + seconds - asyncio.get_running_loop().time()
        progress = await self._wait_for_pods(WaitRealised(revision, left, request.keys))
        if not nodes:
            return progress
        return await wait_for_hosts(informer.hosts, nodes, progress, began=began, deadline=began + seconds)

    def _keys_at(self, revision: Revision) -> tuple[str, ...]:
        return tuple(key for key, each in self.informer.stored.items() if each.revision == revision)

    async def _wait_for_pods(self, request: WaitRealised) -> Realised:
        keys = request.keys or ()
        now, seconds = asyncio.get_running_loop().time, wait_seconds(request.timeout_seconds)
        revision, deadline = request.revision or self.informer.ledger.newest, now() + seconds
        is_of_services = any(key.startswith(SERVICE_KEYS) for key in keys)
        try:
            async with asyncio.timeout(max(seconds, AGENT_SECONDS)):  # another change may occupy the engine
                await self.informer.reach(revision)
                scope = await self.informer.turns.run(partial(self._find_scope, revision, keys, is_of_services))
        except TimeoutError:
            return Realised(revision, False)
        if is_of_services:  # the ledger has only changes of policies, so the nodes are asked
            progress, unconfirmed = Realised(revision, True), revision
        else:
            subjects, unconfirmed = scope.subjects if keys else None, Revision(0)
            progress = await self.revisions.wait(WaitRealised(revision, deadline - now()), subjects)
        poll = NodePoll()

        async def ask() -> None:
            await self._ask_nodes(poll, scope, unconfirmed)
            await self.gateways.wait_enforced(poll, revision, scope.subjects)

        if not progress.complete or await finishes_within(deadline - now(), ask()):
            return progress
        nodes, late = tuple(each for each in progress.nodes if each.node not in poll.late), tuple(sorted(poll.late))
        return replace(progress, complete=False, nodes=nodes, stragglers=late, reasons=poll.reasons)

    def _find_scope(self, revision: Revision, keys: tuple[str, ...], is_of_services: bool) -> ChangeScope:
        informer, engine = self.informer, self.informer.resolver.current()
        if is_of_services:
            return scope_of_services(engine, keys)
        keys = keys or self._keys_at(revision)
        return scope_of_policies(engine, keys, informer.ledger.subjects_of(revision))

    async def _ask_nodes(self, poll: NodePoll, scope: ChangeScope, unconfirmed: Revision) -> None:
        if not (unconfirmed or scope.prefixes or scope.needs != RuleNeeds()):
            return
        bus, nodes, time_slice = self.revisions.bus, self.informer.hosts.stored.nodes_with(scope.subjects), TimeSlice()
        for subject in scope.subjects:
            nodes.update(self.informer.nodes.counts.get(subject, ()))
            await time_slice.maybe_yield()
        if scope.prefixes:
            fanout = Fanout(bus, AGENT_PREFIXES_WAIT, AwaitPrefixes(scope.prefixes, AGENT_SECONDS))
            await poll.run(fanout, nodes, lambda *_: "", lambda _: NO_IDENTITY)
        await poll.run(
            Fanout(bus, AGENT_POLICY_WAIT, AwaitPolicy(unconfirmed, AGENT_SECONDS, scope.needs)),
            nodes,
            lambda _, response: first_obstacle(response, scope.subjects),
            lambda problem: NO_RESPONSE if problem.field == "timeout_seconds" else problem.message,
        )
