"""Checks that new host versions fit into the policy maps, which they share with the pods.

During a probation, a node has the entries of both its confirmed and its new version.
"""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from functools import partial
from heapq import nlargest
from typing import Final

from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.policies import NodeForecast
from cilia.model.policy.engine.events import HostVersionPut
from cilia.runtime.concurrency.time_slice import run_sliced
from services.policy.changes.errors import TooManyEntries
from services.policy.hosts.catalog import Catalog
from services.policy.hosts.records import Version, VersionContents
from services.policy.resolution.dry_run import DesiredPolicies
from services.policy.resolution.informer import PolicyInformer

MEASURED_VERSIONS: Final = 32
COUNTED_NODES: Final = 8
"""Only the largest versions and the fullest nodes are counted. Agents refuse any other overflow."""


@dataclass(frozen=True, slots=True)
class HostAdmission:
    """The host firewall's part of :class:`~.capacity.Admission`."""

    informer: PolicyInformer
    capacities: Callable[[set[NodeName]], Awaitable[Mapping[NodeName, int]]]

    async def room_for_pods(self, nodes: set[NodeName]) -> Mapping[NodeName, int]:
        """Return the nodes' capacities without the entries of their host versions."""
        capacities = await self.capacities(nodes)
        if not (nodes and self.informer.hosts.stored.users):
            return capacities
        taken = await self._sizes({node: self.informer.hosts.enforced(node) for node in nodes})
        return {node: max(1, capacities[node] - taken[node]) for node in nodes}

    async def _sizes(self, versions: Mapping[NodeName, Identity]) -> dict[NodeName, int]:
        size = self.informer.resolver.size
        sizes = await self.informer.turns.run(lambda: {each: size(each) for each in set(versions.values())})
        return {node: sizes[each] for node, each in versions.items()}

    async def check(self, desired: DesiredPolicies) -> None:
        """Raise TooManyEntries if a change gives a node a version that does not fit."""
        hosts, turns = self.informer.hosts, self.informer.turns
        if not (hosts.is_enabled and hosts.catalog.is_affected_by(desired)):
            return
        catalog = await turns.run_unlocked(partial(hosts.catalog.changed, desired))
        after = await run_sliced(catalog.versions_of(hosts.index, hosts.names))
        confirmed = {node: each.confirmed for node, each in hosts.stored.reports.items()}
        changed = {
            node: version
            for node, version in after.items()
            if version.parts
            and version != hosts.needed.get(node)
            and (node not in confirmed or version != hosts.stored.content(confirmed[node]))
        }
        sizes = await self._measure(desired, catalog, set(changed.values()))
        if new := {node: sizes[version] for node, version in changed.items() if version in sizes}:
            old, room = await self._sizes(confirmed), await self.capacities(set(new))
            needs = [NodeForecast(node, size, size + old.get(node, 0), room[node]) for node, size in new.items()]
            if full := await turns.run(partial(self._find_overflow, desired, needs)):
                blamed = [each.key for each in changed[full.node].parts if each.key in desired]
                raise TooManyEntries(min(blamed or desired), None, new[full.node], full)

    async def _measure(self, desired: DesiredPolicies, catalog: Catalog, versions: set[Version]) -> dict[Version, int]:
        def length(version: Version) -> int:
            return sum(len(catalog.document(each).document) for each in version.parts)

        largest, turns = nlargest(MEASURED_VERSIONS, versions, key=length), self.informer.turns
        documents = {part.digest: catalog.document(part) for each in largest for part in each.parts}
        contents = await turns.run_unlocked(partial(VersionContents, documents))
        return {each: await turns.run(partial(self._count_entries, desired, contents, each)) for each in largest}

    def _count_entries(self, desired: DesiredPolicies, contents: VersionContents, version: Version) -> int:
        self.informer.resolver.dry_run_sizes(desired)  # gives new prefixes their identities
        engine = self.informer.resolver.current()
        number = version.pick_number(engine.hosts.versions)
        engine.apply([contents.build(number, version)])
        size = sum(map(engine.size, {number, *engine.shared_sets_of(number)}))
        engine.apply([HostVersionPut(number)])
        return size

    def _find_overflow(self, desired: DesiredPolicies, needs: list[NodeForecast]) -> NodeForecast | None:
        """Add the pods' entries to those of the hosts, and return a node that has too many."""
        self.informer.resolver.dry_run_sizes(desired)
        engine, places = self.informer.resolver.current(), self.informer.nodes
        largest = engine.max_size_bound()
        excess = {each: each.peak + largest * places.endpoints_on(each.node) - each.capacity for each in needs}
        doubtful = (each for each in needs if excess[each] > 0)
        for need in nlargest(COUNTED_NODES, doubtful, key=lambda each: (each.peak > each.capacity, excess[each])):
            subjects = places.on(need.node)
            if need.peak + sum(map(engine.size_bound, subjects)) > need.capacity:
                pods = sum(map(engine.size, subjects))
                if need.peak + pods > need.capacity:
                    return NodeForecast(need.node, need.entries + pods, need.peak + pods, need.capacity)
        return None
