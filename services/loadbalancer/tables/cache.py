"""Caches etcd's load-balancing data, and derives the Services and backends that agents receive.

Features attach their own tables, which then get the changes too (:mod:`.hooks`).

A value that cannot be decoded is treated as missing, even if this replica saw a valid version
earlier. Otherwise, replicas that started at different times would disagree. The affected Service is
then published as *frozen*, which makes each node keep the version that it already has.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from ipaddress import ip_interface
from typing import Final, TypeVar

from msgspec.json import Decoder

from cilia.contracts.announcements import Condition
from cilia.contracts.kinds import kind_of
from cilia.contracts.mesh import Membership, Remote
from cilia.contracts.node_addresses import API_SERVICE, CriterionKind, held_keys
from cilia.contracts.node_labels import NodeLabels
from cilia.contracts.origins import is_imported
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.service_objects import PoolSpec, ServiceObject
from cilia.contracts.tables import Node
from cilia.model.allocation.candidates import Candidates
from cilia.model.allocation.catalog import Catalog, key_of
from cilia.model.allocation.index import assign
from cilia.model.allocation.networks import PodPool
from cilia.model.allocation.pod_pools import AddressSpace
from cilia.model.allocation.records import Claim, Mark
from cilia.model.policy.language.cluster_policy import KCNP
from cilia.runtime.concurrency.time_slice import Steps
from cilia.runtime.net.spans import Span, ip_to_int
from cilia.store.kvstore import Event, Record
from cilia.store.replica.unreadable import Unreadable
from services.loadbalancer.state.pods import Pods, read_terms
from services.loadbalancer.state.readers import GATEWAY_AUTHOR, read_allocation, read_endpoint, read_object
from services.loadbalancer.state.records import LatestChange, LoadBalancerKeys
from services.loadbalancer.state.remotes import RemoteBackends, read_draining, read_shared
from services.loadbalancer.state.topology import NodeLocation, Topology
from services.loadbalancer.tables.conditions import pod_pool_condition
from services.loadbalancer.tables.derivation import ChangedRows, ServiceTables
from services.loadbalancer.tables.dns_capture import has_domain_names
from services.loadbalancer.tables.hooks import Admission, FeatureTables, Fold
from services.loadbalancer.tables.members import checked_address

T = TypeVar("T")

RECENT_CHANGES: Final = 1024
OVERRIDE: Final = "backend override"
"""The kind under which the states and weights that users gave to backends are counted."""
_HEAD_DECODER: Final = Decoder(LatestChange)
_MARK_DECODER: Final = Decoder(Mark)
_REMOTE_DECODER: Final = Decoder(Remote)
_TEXTS_DECODER: Final = Decoder(tuple[str, ...])
_NODE_DECODER: Final = Decoder(Node)
_NODE_LABELS_DECODER: Final = Decoder(NodeLabels)


def _is_applied(stored: ServiceObject | None) -> bool:
    return stored is not None and not is_imported(stored.author) and stored.author != GATEWAY_AUTHOR


class Cache:
    """The loadbalancer's state and tables at one etcd revision.

    Attributes:
        recent: By revision, the Unix times in ns at which a change was accepted and received here.
        heard_ns: The time at which the events being applied arrived; 0 if unknown.
        precedence: The revision of the key that makes other changes wait; 0 if it does not exist.
        applied: For each kind, the number of objects that only a user could bring back.
        stored_networks: The leader's setting ``external_networks``; None until it is in etcd.
        folds: The etcd prefixes to watch, including those of the features.
    """

    def __init__(self, keys: LoadBalancerKeys, external_networks: tuple[str, ...] = ()) -> None:
        self._own_networks = tuple(map(Span.of, external_networks))
        self.keys, self.unreadable = keys, Unreadable()
        self._own_folds: dict[str, Fold] = {
            keys.endpoints: self._apply_pod,
            keys.identities: self._apply_identity,
            **dict.fromkeys(keys.object_prefixes("loadbalancer"), self._apply_object),
            keys.policy(f"{KCNP}/"): self._apply_cluster_policy,
            keys.allocations: self._apply_allocation,
            keys.marks: self._apply_override,
            keys.head: self._apply_latest_change,
            keys.precedence: self._apply_precedence,
            keys.external_networks: self._apply_external_networks,
            keys.nodes: self._apply_node,
            keys.node_labels: self._apply_node_labels,
            f"{held_keys(keys)}{CriterionKind.LISTED_SERVER}/": self._apply_api_server,
            keys.stale: self._apply_staleness,
            keys.pools: self._apply_pod_pool,
            keys.remote_backends: self._apply_shared_backend,
            keys.remotes: self._apply_remote,
            keys.standings: self._apply_remote_status,
        }
        self._of_addresses = (keys.allocations, keys.nodes, keys.pools, keys.services + RedirectSpec.kind)
        self._of_pod_pools = (keys.pools, keys.remotes, keys.services + PodPoolSpec.kind)
        self.clear()

    def clear(self) -> None:
        """Discard all state, and detach the features, before a full reload from etcd."""
        self.unreadable.clear()
        self.catalog, self.pods, self.topology, self.remotes = Catalog(), Pods(), Topology(), RemoteBackends()
        self.tables = ServiceTables(self.catalog, self.pods, self.topology, self.remotes)
        self.tables.guard.set_listed(self._own_networks)
        self.stored_networks: tuple[Span, ...] | None = None
        self.candidates = Candidates(self.tables.find_serving_nodes)
        self.features: list[FeatureTables] = []
        self.admissions: list[Admission] = []
        self.folds = dict(self._own_folds)
        self.pod_pools: dict[str, PodPool] = {}
        self._memberships: dict[str, Membership] = {}
        self.head, self.precedence = LatestChange(), 0
        self.head_record: Record | None = None
        self.recent: dict[int, tuple[int, int]] = {}
        self.heard_ns = 0
        self.applied = Counter[str]()

    def attach(self, tables: FeatureTables, admission: Admission | None = None) -> None:
        """Add a feature's empty tables to the empty cache, and its checks to the changes."""
        self.features.append(tables)
        self.folds |= tables.folds
        if admission:
            self.admissions.append(admission)

    def apply_events(self, events: Iterable[Event]) -> Steps[ChangedRows]:
        """Apply etcd events, and return their combined effect on the tables."""
        moves_addresses = moves_pod_pools = False
        for event in events:
            moves_addresses |= event.key.startswith(self._of_addresses)
            moves_pod_pools |= event.key.startswith(self._of_pod_pools)
            for prefix, fold in self.folds.items():
                if event.key.startswith(prefix):
                    fold(event.key.removeprefix(prefix), event)
                    break
            yield
        if moves_addresses:
            yield from self._suspend_redirects()
            for feature in self.features:
                yield from feature.find_conflicts(self._owner_of)
        if moves_pod_pools:
            space = self.address_space
            for spec in self.catalog.pod_pools.values():
                self.tables.conditions.set(spec.key, pod_pool_condition(spec, space))
                yield
        changed = yield from self.tables.recompute()
        if on_nodes := self.catalog.on_nodes:
            local = {name for name, held in on_nodes.items() if held.service.balancing.external_local}
            self.candidates.version += any(key.service in local for key in changed.backends)
        return changed

    @property
    def conditions(self) -> dict[str, tuple[Condition, ...]]:
        """The conditions of all objects that have any, by key."""
        groups = (self.tables.conditions.rows, *(feature.conditions for feature in self.features))
        return {key: row for rows in groups for key, row in rows.items()}

    @property
    def address_space(self) -> AddressSpace:
        """The addresses of pod pools, nodes and remote clusters."""
        return AddressSpace(
            {name: pool.row for name, pool in self.pod_pools.items()},
            lambda: ((node, span) for node, site in self.topology.sites.items() for span in site.spans),
            self._memberships.values(),
        )

    def _suspend_redirects(self) -> Steps[None]:
        """Suspend each redirect whose address a Service, a pod pool or a node has taken since."""
        suspended = {}
        for name, spec in self.catalog.address_redirects.items():
            if owner := self._owner_of(spec.address):
                suspended[name] = owner
            yield
        self.tables.outdated.update(name for name, _ in suspended.items() ^ self.tables.suspended.items())
        self.tables.suspended = suspended

    def _owner_of(self, address: str) -> str:
        """Name a Service, a pod pool or a node that has an address; empty if none has."""
        span = Span(ip_to_int(address), ip_to_int(address))
        owners = [f"Service {each}" for each in self.catalog.holders.get(Claim(address), ())]
        owners += [f"pod pool {each}" for each, pool in self.pod_pools.items() if pool.overlaps(span)]
        if node := self.topology.node_at(address):
            owners.append(f"node {node}")
        return min(owners, default="")

    def read(self, event: Event, read: Callable[[bytes], T]) -> T | None:
        """Decode an event's value. Return None if it is removed or unreadable."""
        return self.unreadable.guard(event.key, lambda: None if event.removed else read(event.record.value), None)

    def _apply_pod(self, key: str, event: Event) -> None:
        row = self.read(event, read_endpoint)
        new = (row, event.revision) if row else None
        self.tables.update_pod(self.pods.set_pod(key, new), new)

    def _apply_identity(self, number: str, event: Event) -> None:
        if number.isdecimal():
            self.tables.outdated.update(self.pods.set_identity(int(number), self.read(event, read_terms)))

    def _apply_object(self, _: str, event: Event) -> None:
        key = self.keys.object_key(event.key)
        found = self.read(event, partial(read_object, key))
        (self.catalog.damaged.discard if found or event.removed else self.catalog.damaged.add)(key)
        self.applied[kind_of(key)] += _is_applied(found) - _is_applied(self.catalog.objects.get(key))
        self.tables.outdated.update(self.catalog.set_object(key, found))
        for feature in self.features:
            feature.on_object_change(key)
        if found is None:
            self.tables.conditions.set(key, None)
        if key.startswith(PoolSpec.kind):
            self.tables.mark_rows(self.catalog.public)

    def _apply_cluster_policy(self, name: str, event: Event) -> None:
        policies = self.tables.name_policies
        had_any = bool(policies)
        (policies.add if not event.removed and has_domain_names(event.record.value) else policies.discard)(name)
        if had_any != bool(policies):
            self.tables.mark_rows(self.catalog.public)

    def _apply_external_networks(self, _: str, event: Event) -> None:
        stored = self.stored_networks = self.read(
            event, lambda value: tuple(map(Span.of, _TEXTS_DECODER.decode(value)))
        )
        self.tables.mark_rows(self.tables.guard.set_listed(self._own_networks if stored is None else stored))

    def _apply_allocation(self, service: str, event: Event) -> None:
        was_public = service in self.catalog.public
        self.catalog.set_allocation(service, self.read(event, read_allocation))
        self.candidates.version += was_public or service in self.catalog.public  # it may free a node's port
        for feature in self.features:
            feature.on_object_change(key_of(service))
        self.tables.outdated.add(service)

    def _apply_override(self, key: str, event: Event) -> None:
        *names, tag = key.split("/", 2)
        service, mark = "/".join(names), self.read(event, _MARK_DECODER.decode)
        if address := checked_address(tag):
            self.tables.mark_dirty(service, (address,))
        else:
            self.applied[OVERRIDE] += (mark is not None) - (tag in self.catalog.marks[service])
            self.tables.outdated.add(service)
        self.catalog.marks.set(service, tag, (mark, event.revision) if mark else None)

    def _apply_latest_change(self, rest: str, event: Event) -> None:
        if not rest:
            self.head = self.read(event, _HEAD_DECODER.decode) or LatestChange()
            self.head_record = None if event.removed else event.record
            self.recent[event.revision] = self.head.accepted_ns, self.heard_ns
            if len(self.recent) > RECENT_CHANGES:
                del self.recent[next(iter(self.recent))]

    def _apply_precedence(self, rest: str, event: Event) -> None:
        if not rest:
            self.precedence = 0 if event.removed else event.revision

    def _apply_node(self, node: str, event: Event) -> None:
        site = self.read(event, NodeLocation.read)
        row = _NODE_DECODER.decode(event.record.value) if site else None
        for feature in self.features:
            feature.set_node(node, row)
        self.tables.mark_rows(
            self.tables.guard.set_node(node, tuple(filter(None, (row.ipv4, row.ipv6))) if row else ())
        )
        if row and row.runs_cilium:  # it has no agent that could check, serve or confirm anything
            site, row = None, None
        self.candidates.set_node(node, row)
        self.tables.touch_spans(self.topology.update(node, site, is_stale=node in self.topology.stale))

    def _apply_node_labels(self, node: str, event: Event) -> None:
        labels = self.read(event, _NODE_LABELS_DECODER.decode)
        for feature in self.features:
            feature.set_labels(node, labels)
        self.candidates.set_labels(node, labels)

    def _apply_api_server(self, prefix: str, event: Event) -> None:
        assign(self.tables.api_servers, prefix, self.read(event, lambda _: str(ip_interface(prefix).ip)))
        self.tables.outdated.add(API_SERVICE)

    def _apply_staleness(self, node: str, event: Event) -> None:
        self.tables.touch_spans(self.topology.update(node, self.topology.sites.get(node), is_stale=not event.removed))

    def _apply_pod_pool(self, name: str, event: Event) -> None:
        assign(self.pod_pools, name, self.read(event, PodPool.read))
        for feature in self.features:
            feature.set_pod_pool(name, self.pod_pools.get(name))

    def _apply_remote(self, cluster: str, event: Event) -> None:
        remote = self.read(event, _REMOTE_DECODER.decode)
        assign(self._memberships, cluster, remote.membership if remote else None)

    def _apply_shared_backend(self, key: str, event: Event) -> None:
        cluster, _, rest = key.partition("/")
        service, _, address = rest.rpartition("/")
        old, new = self.remotes.backends[service].get((cluster, address)), self.read(event, partial(read_shared, key))
        self.remotes.backends.set(service, (cluster, address), new)
        self.tables.move_shared(service, cluster, old, new)

    def _apply_remote_status(self, cluster: str, event: Event) -> None:
        if bool(self.read(event, read_draining)) != (cluster in self.remotes.draining):
            self.remotes.draining ^= {cluster}
            self.tables.mark_cluster_dirty(cluster)
