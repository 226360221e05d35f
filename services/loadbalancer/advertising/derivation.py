"""Computes what each node must advertise through L2 announcements and BGP.

The results are two tables. ``announcements`` contains each node's L2 and BGP configuration.
``conditions`` contains the Kubernetes-style status conditions that report on this configuration.

Updates are incremental: a change to a node or Service normally recomputes only that node or
Service. A change to an L2 announcement policy or a BGP object recomputes the records of all nodes.
"""

from bisect import bisect, insort
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from typing import Final, NamedTuple

from msgspec.json import decode
from msgspec.structs import replace

from cilia.contracts.announcement_objects import ANNOUNCEMENT_KINDS, AdvertisementSpec, AnnouncementSpec
from cilia.contracts.announcements import Announcements, Condition, ServiceChoice
from cilia.contracts.ids import NodeName
from cilia.contracts.migration import NETWORK_LABEL
from cilia.contracts.node_labels import NodeLabels, selectable_labels
from cilia.contracts.service_objects import PoolSpec
from cilia.contracts.services import Service
from cilia.contracts.tables import Node
from cilia.model.allocation.catalog import pool_with
from cilia.model.allocation.index import Index, assign
from cilia.model.allocation.networks import PodPool
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.net.spans import family_of
from cilia.store.kvstore import Event
from services.loadbalancer.advertising import conditions
from services.loadbalancer.advertising.objects import LabelledPool, NodeAnnouncements, Objects
from services.loadbalancer.tables.cache import Cache
from services.loadbalancer.tables.hooks import FeatureTables

MAX_SUBSTITUTES: Final = 3
Group = frozenset[tuple[str, int, ServiceChoice]]
"""A router's address, an IP family and Services, for all that a node advertises."""


class ChangedRows(NamedTuple):
    """Rows that changed; None marks a removed row."""

    announcements: dict[str, Announcements | None]
    conditions: dict[str, tuple[Condition, ...] | None]


class AnnouncementTables(FeatureTables):
    """Both tables. The setters mark data as outdated, and ``recompute`` updates it."""

    def __init__(self, cache: Cache) -> None:
        self.reported_key = cache.keys.loadbalancer + "announced"
        super().__init__({self.reported_key: self._apply_reported})
        self.specs: dict[str, AnnouncementSpec] = {}
        self.expected = Index[str, str, frozenset[str]]()
        """Pool and Service -> the addresses that some node should announce."""
        self.reported: dict[str, Condition] = {}
        """Pool -> the result of asking the nodes about those addresses."""
        self._cache, self._catalog, self._services = cache, cache.catalog, cache.tables.services
        self._nodes: dict[str, Node] = {}
        self._labels: dict[str, NodeLabels] = {}
        self._pod_pools: dict[str, LabelledPool] = {}
        self._objects = Objects({})
        self._resolved: dict[str, NodeAnnouncements] = {}
        self._matches, self._conflicts = conditions.Nodes(), conditions.Nodes()
        self._choices = Counter[tuple[ServiceChoice, int]]()
        """Services and IP family -> number of rules on all nodes that announce them."""
        self._cilium = CiliumAnnouncements()
        self._substitutes = Substitutes()
        self._silent = Index[str, str, bool]()
        self._outdated_nodes: set[str] = set()
        self._has_new_objects = self._has_new_pools = self._has_new_reports = False

    def _apply_reported(self, rest: str, event: Event) -> None:
        """Record what the leader has learnt from the nodes."""
        if not rest:
            self.reported = self._cache.read(event, partial(decode, type=dict[str, Condition])) or {}
            self._has_new_reports = True

    def list_announcers(self) -> list[str]:
        """Return the nodes that may announce Service addresses."""
        if any(pool.spec.announces for pool in self._catalog.pools.values()):
            return sorted(name for name, node in self._nodes.items() if not node.runs_cilium)
        return sorted(name for name, each in self._resolved.items() if each.row.l2 or each.row.exports)

    def set_node(self, name: str, node: Node | None) -> None:
        """Record a changed node."""
        assign(self._nodes, name, node)
        self._outdated_nodes.add(name)

    def set_labels(self, name: str, labels: NodeLabels | None) -> None:
        """Record the changed labels of a Kubernetes Node."""
        assign(self._labels, name, labels)
        self._outdated_nodes.add(name)

    def set_pod_pool(self, name: str, pool: PodPool | None) -> None:
        """Record a changed pool of ipam. It outlives its CiliumPodIPPool while pods use it."""
        new = None
        if pool and (binding := pool.row.binding):
            new = LabelledPool(dict(binding.labels) | {"io.cilium.podippool.name": binding.name}, pool.spans)
        self._has_new_objects |= new != self._pod_pools.get(name)
        assign(self._pod_pools, name, new)

    def on_object_change(self, key: str) -> None:
        """Record that an object of the catalog has changed."""
        kind, found = key.partition("/")[0], self._catalog.objects.get(key)
        self._has_new_pools |= kind == PoolSpec.kind
        if kind in ANNOUNCEMENT_KINDS:
            assign(self.specs, key, found.spec if found and isinstance(found.spec, AnnouncementSpec) else None)
            self._has_new_objects = True
        if kind == AdvertisementSpec.kind:
            self._update_cluster_ips(key)

    def _update_cluster_ips(self, key: str) -> None:
        """An unreadable advertisement may list ClusterIPs, and the nodes keep its routes."""
        spec, adverts = self.specs.get(key), self._cache.tables.cluster_ip_adverts
        had_any = bool(adverts)
        is_listed = spec.lists_cluster_ips if isinstance(spec, AdvertisementSpec) else key in self._catalog.damaged
        (adverts.add if is_listed else adverts.discard)(key)
        if had_any != bool(adverts):
            for service in self._catalog.specs:
                self._cache.tables.mark_dirty(service)

    def recompute(self, changed_services: Iterable[str]) -> Steps[ChangedRows]:
        """Bring both tables up to date."""
        changed, choices = ChangedRows({}, {}), set(self._choices)
        if self._has_new_objects:
            self._objects = Objects(self.specs, tuple(self._pod_pools.values()))
            self._outdated_nodes.update(self._nodes)
        is_due = self._has_new_objects or self._has_new_pools or self._has_new_reports
        self._has_new_reports = False
        if self._update_cilium():
            self._outdated_nodes.update(self._nodes)
            self._has_new_pools = True
        for name in sorted(self._outdated_nodes):
            is_due |= self._derive_node(name, changed.announcements)
            yield
        for name in self._substitutes.take_outdated():
            self._derive_node(name, changed.announcements)
            yield
        if self._has_new_pools or choices != self._choices.keys():
            self._silent.groups.clear()
            self.expected.groups.clear()
            changed_services, is_due = self._catalog.public, True
        for name in changed_services:
            is_due |= self._derive_service(name)
            yield
        if is_due:
            self._derive_conditions(changed.conditions)
        self._outdated_nodes, self._has_new_objects, self._has_new_pools = set(), False, False
        return changed

    def _resolve(self, node: Node) -> NodeAnnouncements:
        if damaged := min((key for key in self._catalog.damaged if key.startswith(ANNOUNCEMENT_KINDS)), default=""):
            return NodeAnnouncements(Announcements(unknown=f"{damaged} cannot be read; apply it again, or delete it"))
        return self._objects.resolve(node, selectable_labels(node, self._labels.get(node.name)))

    def _update_cilium(self) -> bool:
        """Follow the changed nodes that run Cilium; return True if their rules differ now."""
        before = self._cilium.snapshot()
        for name in self._outdated_nodes:
            node = self._nodes.get(name)
            if node and node.runs_cilium:
                self._cilium.put(name, self._resolve(node).row, selectable_labels(node, self._labels.get(name)))
            else:
                self._cilium.remove(name)
        return before != self._cilium.snapshot()

    def _derive_node(self, name: str, changed: dict[str, Announcements | None]) -> bool:
        """Recompute a node's row; return True if other objects apply to the node now."""
        old = self._resolved.get(name, NodeAnnouncements())
        new = self._resolve(self._nodes[name]) if name in self._nodes else NodeAnnouncements()
        new = new._replace(row=self._cilium.left_to_cilia(name, new.row))
        self._substitutes.update(name, old.row, new.row)
        if new.row.is_leaving:
            new = new._replace(row=replace(new.row, substitutes=self._substitutes.choose(name, new.row)))
        assign(self._resolved, name, None if new == NodeAnnouncements() else new)
        for each, value in ((old, None), (new, True)):
            for key in each.matches:
                self._matches.set(key, name, value)
            for key in each.conflicts:
                self._conflicts.set(key, name, value)
        if old.row != new.row:
            changed[name] = None if new.row == Announcements() else new.row
            self._choices.update(_service_selectors(new.row))
            self._choices -= Counter(_service_selectors(old.row))
        return (old.matches, old.conflicts) != (new.matches, new.conflicts)

    def _derive_service(self, name: str) -> bool:
        """Find the addresses of a Service to announce; return True if a pool is affected."""
        old, new = {pool for pool, names in self._silent.groups.items() if name in names}, set[str]()
        expected: dict[str, set[str]] = {}
        if (service := self._services.get(name)) and (service.balancer_ips or service.external_ips):
            chosen = set(service.announced_ips)
            for choice, family in self._choices:
                chosen |= {each for each in choice.addresses_of(name, service) if family_of(each) == family}
            silent = set(service.exclusive_ips) - chosen - self._cilium.addresses_of(name, service)
            new = set(map(self._pool_of, silent)) - {conditions.NO_POOL}
            for each in chosen if service.has_backends or not service.balancing.external_local else ():
                expected.setdefault(self._pool_of(each), set()).add(each)
        for each in old ^ new:
            self._silent.set(each, name, each in new or None)
        pools = set(self.expected.groups)
        for each in pools | expected.keys():
            self.expected.set(each, name, frozenset(expected.get(each, ())) or None)
        return old != new or pools != self.expected.groups.keys()

    def _pool_of(self, address: str) -> str:
        pool = pool_with(self._catalog.pools.values(), address)
        return pool.spec.name if pool else conditions.NO_POOL

    def _derive_conditions(self, changed: dict[str, tuple[Condition, ...] | None]) -> None:
        new = dict(conditions.object_statuses(self._objects, self._matches, self._conflicts))
        has_rule = any(choice.balancer_ips for choice in (*(each for each, _ in self._choices), *self._cilium.choices))
        for name, (pool, *_) in self._catalog.pools.items():
            reported = self.reported.get(name, conditions.PENDING) if self.expected[name] else conditions.CONFIRMED
            has_announcer = has_rule or pool.announces
            new[pool.key] = (conditions.pool_condition(self._silent[name], reported, has_announcer=has_announcer),)
        changed.update((key, new.get(key)) for key in self.conditions | new if new.get(key) != self.conditions.get(key))
        self.conditions = new


def _service_selectors(row: Announcements) -> Iterator[tuple[ServiceChoice, int]]:
    yield from ((rule.services, family) for rule in row.l2 for family in (4, 6))
    yield from ((export.services, export.family) for export in row.exports if export.services)


class CiliumAnnouncements:
    """The rules of Cilium's nodes.

    Cilium and Cilia elect the node that answers ARP separately, so only one of them may serve an L2
    policy. Cilium keeps a policy until the last of its nodes that the policy selects begins to
    move. BGP needs no such rule, because any number of nodes may advertise an address.

    Attributes:
        choices: Services -> number of rules on Cilium's nodes that announce them.
    """

    def __init__(self) -> None:
        self.choices = Counter[ServiceChoice]()
        self._policies = Counter[str]()
        self._nodes: dict[str, Announcements] = {}

    def snapshot(self) -> tuple[frozenset[str], frozenset[ServiceChoice]]:
        """Return a value that changes whenever Cilia's nodes or the pools are affected."""
        return frozenset(self._policies), frozenset(self.choices)

    def put(self, node: str, row: Announcements, labels: Mapping[str, str] | None) -> None:
        """Record what a node would announce with Cilia. A moving node announces nothing."""
        self.remove(node)
        self._nodes[node] = row = Announcements() if NETWORK_LABEL in (labels or {}) else row
        self._policies.update(each.name for each in row.l2)
        self.choices.update(_choices_of(row))

    def remove(self, node: str) -> None:
        """Forget a node, if it ran Cilium."""
        if row := self._nodes.pop(node, None):
            self._policies -= Counter(each.name for each in row.l2)
            self.choices -= Counter(_choices_of(row))

    def left_to_cilia(self, node: str, row: Announcements) -> Announcements:
        """Return the part of a node's row that its agent must carry out."""
        if node in self._nodes:
            return Announcements()
        return (
            replace(row, l2=tuple(each for each in row.l2 if each.name not in self._policies))
            if self._policies
            else row
        )

    def addresses_of(self, name: str, service: Service) -> set[str]:
        """Return the addresses of a Service that Cilium announces."""
        return {address for choice in self.choices for address in choice.addresses_of(name, service)}


def _choices_of(row: Announcements) -> list[ServiceChoice]:
    return [*(each.services for each in row.l2), *(each.services for each in row.exports if each.services)]


def _groups_of(row: Announcements) -> tuple[Group, Group]:
    """Return a node's group with its routers, and its group with any routers."""
    group = frozenset(
        (peering.address, export.family, export.services)
        for peering in row.peerings
        for export in row.exports
        if export.services and export.peer_config == peering.peer_config
    )
    return group, frozenset(("any", family, services) for _, family, services in group)


class Substitutes:
    """The nodes of each group that stay, and those that are leaving.

    Nodes can replace each other if they advertise the same Services to the same routers. A drained
    node is about to stop, so nodes with other routers may replace it too.
    """

    def __init__(self) -> None:
        self._staying: dict[Group, list[str]] = {}
        self._leaving = Index[Group, str, bool]()
        self._changed: set[Group] = set()

    def update(self, name: str, old: Announcements, new: Announcements) -> None:
        """Record the change of a node's row."""
        if (_groups_of(old), old.is_leaving) == (_groups_of(new), new.is_leaving):
            return
        for row, is_added in ((old, False), (new, True)):
            for group in filter(None, _groups_of(row)):
                self._changed.add(group)
                if row.is_leaving:
                    self._leaving.set(group, name, is_added or None)
                elif is_added:
                    insort(self._staying.setdefault(group, []), name)
                else:
                    self._staying[group].remove(name)
                    if not self._staying[group]:
                        del self._staying[group]

    def take_outdated(self) -> list[str]:
        """Return the leaving nodes whose group has changed since the previous call."""
        changed, self._changed = self._changed, set()
        return sorted({name for group in changed for name in self._leaving[group]})

    def choose(self, name: str, row: Announcements) -> tuple[NodeName, ...]:
        """Return the staying nodes that follow a node by name, which keeps the choice stable."""
        same_routers, any_routers = _groups_of(row)
        names = self._staying.get(any_routers if row.draining else same_routers, [])
        start = bisect(names, name)
        return tuple(NodeName(names[(start + step) % len(names)]) for step in range(min(MAX_SUBSTITUTES, len(names))))
