"""Checks that a policy change fits into every node's policy map before it is stored.

An agent writes the new map entries before it removes the old ones, so the map must hold both for a
moment. A change that does not fit is rejected with an error that names the node. If the change
stops fitting after this check, the agent rejects the entire update.

A map can also overflow without a policy change, when new identities appear, especially from a
remote cluster. The node then lacks some entries. A change that ends such an overflow is accepted,
even if the old and new entries do not fit together.
"""

import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from cilia.abi.enums import PolicyLimit
from cilia.bus import Bus
from cilia.bus.rpc.fanout import Fanout
from cilia.contracts.agent import AGENT_MAP_LIST, MapList
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.messages import Empty
from cilia.contracts.policies import NodeForecast
from cilia.contracts.tables import policy_cookie
from cilia.model.name_capacity import NameCapacity, NameUsage, NodePatterns
from cilia.model.policy.engine.names import NameLists
from cilia.runtime.concurrency.time_slice import run_sliced
from cilia.runtime.errors import Failure
from services.policy.changes.errors import TooManyEntries, TooManyHttpRules
from services.policy.changes.measurement import Measurement
from services.policy.resolution.dry_run import DesiredPolicies, EntriesNeeded, EntryCounts
from services.policy.resolution.engine_lock import EngineLock
from services.policy.resolution.identity_nodes import IdentityNodes
from services.policy.resolution.resolver import EngineResolver

log = logging.getLogger(__name__)

REQUEST_SECONDS: Final = 1.0
FEW_NODES: Final = 100
"""For more nodes than this, reading the sizes of all identities is faster than listing theirs."""
COUNTED_NODES: Final = 8
"""In the shared form, a forecast is exact for this many nodes, and for all that may overflow."""
PART_POLICIES: Final = 24
POLICY_MAP: Final = "cilia_policy"


DryRunResult = tuple[EntryCounts, Mapping[NodeName, EntriesNeeded], Mapping[NodeName, NodePatterns]]


def names_by_node(
    identity_nodes: IdentityNodes, sizes: EntryCounts, names_of: Callable[[Identity], NameLists]
) -> dict[NodeName, NodePatterns]:
    """Collect the pattern lists of the nodes on which a change alters some."""
    found = {}
    for node in {node for subject in sizes.names_before for node in identity_nodes.counts.get(subject, ())}:
        after = {subject: names_of(subject) for subject in identity_nodes.on(node)}
        before = frozenset(sizes.names_before.get(subject, names) for subject, names in after.items())
        found[node] = NodePatterns(before, frozenset(after.values()))
    return found


def entries_needed(
    identity_nodes: IdentityNodes, sizes: EntryCounts, size: Callable[[Identity], int]
) -> dict[NodeName, EntriesNeeded]:
    """Return the entries needed on each node that has a changed subject.

    Args:
        size: Returns a subject's number of entries after the change.
    """
    nodes = set[NodeName]()
    for subject in sizes.after:
        nodes.update(identity_nodes.counts.get(subject, ()))
    counts = identity_nodes.counts
    present = counts.keys() if len(nodes) > FEW_NODES else set[Identity]().union(*map(identity_nodes.on, nodes))
    totals = identity_nodes.sum_weights_by_node({each: size(each) for each in present})
    afterwards, old, new = {node: totals[node] for node in nodes}, dict.fromkeys(nodes, 0), dict.fromkeys(nodes, 0)
    holders = defaultdict[Identity, set[NodeName]](set)
    if sizes.sets_of:
        for subject in present:
            for number in sizes.sets_of(subject):
                if len(holders[number]) < len(nodes):
                    holders[number] |= nodes.intersection(counts[subject])
    for number, some in holders.items():
        for node in some:
            afterwards[node] += size(number)
    for subject, after in sizes.after.items():
        before = sizes.before.get(subject, 0)
        for node in holders[subject] if subject in holders else counts.get(subject, {}).keys():
            old[node] += before
            new[node] += after
    return {
        node: EntriesNeeded(total + old[node] - new[node], total, total + old[node])
        for node, total in afterwards.items()
    }


@dataclass(slots=True)
class MapCapacities:
    """The capacity of each node's policy map. An agent is queried if it has not reported it yet."""

    bus: Bus
    known: dict[NodeName, int] = field(default_factory=dict)

    def learn(self, node: NodeName, capacity: int) -> None:
        """Record the capacity that an agent reports. 0 means that it reports none."""
        if capacity:
            self.known[node] = capacity

    async def for_nodes(self, nodes: set[NodeName]) -> dict[NodeName, int]:
        """Return the nodes' capacities. The default is assumed for a node that does not respond."""
        await Fanout(self.bus, AGENT_MAP_LIST, Empty()).stream(
            nodes - self.known.keys(), REQUEST_SECONDS, self._record_response
        )
        return {node: self.known.get(node, int(PolicyLimit.ENTRIES)) for node in nodes}

    def _record_response(self, node: NodeName, response: MapList | Failure) -> None:
        if not isinstance(response, MapList):
            log.debug("failed to get the map capacities of node %s: %s", node, response)
            return
        for found in response.maps:
            if found.name == POLICY_MAP:
                self.learn(node, found.max_entries)


@dataclass(frozen=True, slots=True)
class Admission:
    """Admits only the policy changes that fit on every node.

    Attributes:
        turns: Gives exclusive access to ``trials`` and ``nodes``.
    """

    trials: EngineResolver
    turns: EngineLock
    nodes: IdentityNodes
    capacities: Callable[[set[NodeName]], Awaitable[Mapping[NodeName, int]]]
    names: NameCapacity = field(default_factory=NameCapacity)
    may_overflow: bool = False
    check_hosts: Callable[[DesiredPolicies], Awaitable[None]] | None = None

    def allowing_overflow(self) -> "Admission":
        """Return an admission that never raises TooManyEntries."""
        return replace(self, may_overflow=True)

    async def admit(self, desired: DesiredPolicies) -> tuple[NodeForecast, ...]:
        """Check a change that will be stored. Return the affected nodes' usage, fullest first.

        The change stays in the engine as a trial until it is stored or withdrawn. In the shared
        form, the result leaves out the nodes that clearly have room.

        Raises:
            TooManyEntries: The change does not fit into a node's policy map.
            TooManyNames: Its name patterns do not fit.
            TooManyHttpRules: Its HTTP and TLS rules do not fit.
        """
        try:
            async with self._prepared(desired):
                tried = await self.turns.run(partial(self._dry_run, desired))
                return await self._check(desired, tried, is_forecast=False)
        except BaseException:
            self.withdraw(desired)
            raise

    async def forecast(self, desired: DesiredPolicies) -> tuple[NodeForecast, ...]:
        """Check a change as :meth:`admit` does, but roll its trial back afterwards.

        Raises:
            TooManyEntries, TooManyNames, TooManyHttpRules: The change does not fit.
        """
        try:
            async with self._prepared(desired):
                tried = await self.turns.run(partial(self._forecast, desired))
                return await self._check(desired, tried, is_forecast=True)
        finally:
            self.withdraw(desired)  # building the error starts another trial

    def withdraw(self, desired: DesiredPolicies) -> None:
        """Schedule the rollback of an admitted change that will not be stored."""
        self.turns.defer(partial(self.trials.drop_dry_run, desired))

    @asynccontextmanager
    async def _prepared(self, desired: DesiredPolicies) -> AsyncIterator[None]:
        """Resolve many policies of a large cluster in parts, between which new pods get a turn."""
        engine = self.trials.current()
        if len(desired) <= 2 * PART_POLICIES or not engine.is_shared:
            yield
            return
        keys = sorted(desired, key=lambda key: key.partition("/")[2])  # by namespace
        with engine.keeping_unused():
            for at in range(0, len(keys), PART_POLICIES):
                part = {key: desired[key] for key in keys[at : at + PART_POLICIES]}
                await self.turns.run(partial(self.trials.prepare, part))
            yield

    def _dry_run(self, desired: DesiredPolicies) -> DryRunResult:
        sizes = self.trials.dry_run_sizes(desired)
        return (
            sizes,
            entries_needed(self.nodes, sizes, self.trials.size),
            names_by_node(self.nodes, sizes, self.trials.patterns_of),
        )

    def _forecast(self, desired: DesiredPolicies) -> DryRunResult:
        tried = self._dry_run(desired)
        self.trials.drop_dry_run(desired)
        return tried

    async def _check(
        self, desired: DesiredPolicies, tried: DryRunResult, *, is_forecast: bool
    ) -> tuple[NodeForecast, ...]:
        if self.check_hosts and not self.may_overflow:
            await self.check_hosts(desired)
        sizes = tried[0]
        if sizes.extent is None or sizes.layer7_problem:
            return await self._check_capacity(desired, *tried)
        measurement = Measurement(
            desired, sizes.extent, trials=self.trials, turns=self.turns, nodes=self.nodes, keeps_trial=not is_forecast
        )
        if problem := await measurement.layer7_problem():
            raise TooManyHttpRules(*problem)
        capacities = await self.capacities(
            await run_sliced(self.nodes.nodes_with(sizes.extent.subjects), is_short=True)
        )
        names = await measurement.name_patterns(capacities)
        needs, bounds = await self._measure(measurement, capacities, is_forecast=is_forecast)
        return await self._check_capacity(desired, replace(sizes, after=measurement.entries), needs, names, bounds)

    async def _measure(
        self, measurement: Measurement, capacities: Mapping[NodeName, int], *, is_forecast: bool
    ) -> tuple[dict[NodeName, EntriesNeeded], dict[NodeName, EntriesNeeded]]:
        """Return exact needs where they matter, and for a forecast the other nodes' bounds."""
        needs: dict[NodeName, EntriesNeeded] = {}
        if self.may_overflow and not is_forecast:
            return needs, {}
        nodes = [node for node, room in capacities.items() if is_forecast or measurement.may_overflow(node, room)]
        bounds = await measurement.bound_entries(nodes)
        nodes.sort(key=lambda node: (bounds[node].peak / capacities[node], node), reverse=True)
        doubtful = sum(bounds[node].peak > capacities[node] for node in nodes)
        counted, first = nodes[: max(doubtful, COUNTED_NODES if is_forecast else 0)], 0
        while some := counted[first : 2 * first + COUNTED_NODES]:  # the first few usually show an overflow
            needs |= await measurement.count_entries(some)
            first += len(some)
            if not self.may_overflow and not all(need.fits(capacities[node]) for node, need in needs.items()):
                break
        return needs, {node: bounds[node] for node in nodes[len(counted) :] if is_forecast}

    async def _check_capacity(
        self,
        desired: DesiredPolicies,
        sizes: EntryCounts,
        needs: Mapping[NodeName, EntriesNeeded],
        names: Mapping[NodeName, NodePatterns],
        bounds: Mapping[NodeName, EntriesNeeded] | None = None,
    ) -> tuple[NodeForecast, ...]:
        if sizes.layer7_problem:
            raise TooManyHttpRules(*sizes.layer7_problem)
        usages: Mapping[NodeName, NameUsage] = {}
        if names or sizes.new_names:
            usages = await self.turns.run_unlocked(partial(self.names.forecast, desired, sizes.new_names, names))
        capacities = await self.capacities({*needs, *(bounds or ())})
        found = [
            NodeForecast(node, need.afterwards, need.peak, capacities[node], *usages.get(node, NameUsage()))
            for node, need in needs.items()
        ]
        found.sort(key=lambda each: (each.peak / each.capacity, each.node), reverse=True)
        full = next((each for each in found if not needs[each.node].fits(each.capacity)), None)
        if full and not self.may_overflow:
            raise await self.turns.run(partial(self._refuse, desired, sizes, full))
        for node, need in (bounds or {}).items():
            usage = usages.get(node, NameUsage())
            found.append(NodeForecast(node, need.afterwards, need.peak, capacities[node], *usage, is_upper_bound=True))
        return tuple(found)

    def _refuse(self, desired: DesiredPolicies, sizes: EntryCounts, node: NodeForecast) -> TooManyEntries:
        here = self.nodes.on(node.node) & sizes.after.keys()
        subject = max(here, key=lambda each: (sizes.after[each], each))
        cookies = self.trials.dry_run_cookies(desired, subject)
        policy = max(sorted(desired), key=lambda key: cookies[policy_cookie(key)])
        return TooManyEntries(policy, subject, sizes.after[subject], node)
