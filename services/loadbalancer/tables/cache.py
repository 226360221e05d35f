"""Caches etcd's load-balancing data, and derives the Services and backends that agents receive.

A value that cannot be decoded is treated as missing, even if this replica saw a valid version
earlier. Otherwise, replicas that started at different times would disagree. The affected Service is
then published as *frozen*, which makes each node keep the version that it already has.
"""

from collections.abc import Callable, Iterable
from functools import partial
from ipaddress import ip_interface
from typing import Final, TypeVar

from msgspec.json import Decoder

from cilia.concurrency.pace import Steps
from cilia.contracts.announcements import Condition
from cilia.contracts.mesh import Membership, Remote
from cilia.contracts.node_addresses import API_SERVICE, CriterionKind, held_keys
from cilia.contracts.node_labels import NodeLabels
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.redirects import RedirectSpec
from cilia.contracts.service_objects import PoolSpec
from cilia.contracts.tables import Node
from cilia.kvstore import Event, Record
from cilia.net.spans import Span, number_of
from cilia.owner.pod_pools import AddressSpace
from cilia.owner.unreadable import Unreadable
from services.loadbalancer.advertising.derivation import Advertising
from services.loadbalancer.state.catalog import Catalog
from services.loadbalancer.state.index import assign
from services.loadbalancer.state.pods import Pods, read_terms
from services.loadbalancer.state.readers import PodPool, read_allocation, read_endpoint, read_object
from services.loadbalancer.state.records import Claim, Head, Mark, OwnKeys
from services.loadbalancer.state.remotes import Remotes, read_draining, read_shared
from services.loadbalancer.state.topology import Site, Topology
from services.loadbalancer.tables.conditions import of_pod_pool
from services.loadbalancer.tables.derivation import Derivation, Difference
from services.loadbalancer.tables.members import checked_address

T = TypeVar("T")

RECENT_CHANGES: Final = 1024
_HEAD: Final = Decoder(Head)
_MARK: Final = Decoder(Mark)
_REMOTE: Final = Decoder(Remote)
_NODE: Final = Decoder(Node)
_NODE_LABELS: Final = Decoder(NodeLabels)


class Cache:
    """The loadbalancer's state and tables at one etcd revision.

    Attributes:
        recent: By revision, the Unix times in ns at which a change was accepted and received here.
        heard_ns: The time at which the events being applied arrived; 0 if unknown.
        precedence: The revision of the key that makes other changes wait; 0 if it does not exist.
    """

    def __init__(self, keys: OwnKeys) -> None:
        self.unreadable = Unreadable()
        self._keys = keys
        self._folds: dict[str, Callable[[str, Event], None]] = {
            keys.endpoints: self._fold_pod,
            keys.identities: self._fold_identity,
            **dict.fromkeys(keys.object_prefixes("loadbalancer"), self._fold_object),
            keys.allocations: self._fold_allocation,
            keys.marks: self._fold_mark,
            keys.head: self._fold_head,
            keys.precedence: self._fold_precedence,
            keys.nodes: self._fold_node,
            keys.node_labels: self._fold_node_labels,
            f"{held_keys(keys)}{CriterionKind.LISTED_SERVER}/": self._fold_api_server,
            keys.stale: self._fold_staleness,
            keys.pools: self._fold_pod_pool,
            keys.remote_backends: self._fold_shared,
            keys.remotes: self._fold_remote,
            keys.standings: self._fold_standing,
        }
        self._of_addresses = (keys.allocations, keys.nodes, keys.pools, keys.services + RedirectSpec.kind)
        self._of_pod_pools = (keys.pools, keys.remotes, keys.services + PodPoolSpec.kind)
        self.prefixes = tuple(self._folds)
        self.clear()

    def clear(self) -> None:
        """Discard all state before a full reload from etcd."""
        self.unreadable.clear()
        self.catalog, self.pods, self.topology, self.remotes = Catalog(), Pods(), Topology(), Remotes()
        self.tables = Derivation(self.catalog, self.pods, self.topology, self.remotes)
        self.advertising = Advertising(self.catalog, self.tables.services)
        self.pod_pools: dict[str, PodPool] = {}
        self._memberships: dict[str, Membership] = {}
        self.head, self.precedence = Head(), 0
        self.head_record: Record | None = None
        self.recent: dict[int, tuple[int, int]] = {}
        self.heard_ns = 0

    def fold(self, events: Iterable[Event]) -> Steps[Difference]:
        """Apply etcd events, and return their combined effect on the tables."""
        moves_addresses = moves_pod_pools = False
        for event in events:
            moves_addresses |= event.key.startswith(self._of_addresses)
            moves_pod_pools |= event.key.startswith(self._of_pod_pools)
            for prefix, fold in self._folds.items():
                if event.key.startswith(prefix):
                    fold(event.key.removeprefix(prefix), event)
                    break
            yield
        if moves_addresses:
            yield from self._suspend_redirects()
        if moves_pod_pools:
            space = self.address_space
            for spec in self.catalog.pod_pools.values():
                self.tables.conditions.set(spec.key, of_pod_pool(spec, space))
                yield
        return (yield from self.tables.settle())

    @property
    def conditions(self) -> dict[str, tuple[Condition, ...]]:
        """The conditions of all objects that have any, by key."""
        return self.advertising.conditions | self.tables.conditions.rows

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
            span = Span(number_of(spec.address), number_of(spec.address))
            owners = [f"Service {each}" for each in self.catalog.holders.get(Claim(spec.address), ())]
            owners += [f"pod pool {each}" for each, pool in self.pod_pools.items() if pool.overlaps(span)]
            if node := self.topology.node_at(spec.address):
                owners.append(f"node {node}")
            if owners:
                suspended[name] = min(owners)
            yield
        self.tables.outdated.update(name for name, _ in suspended.items() ^ self.tables.suspended.items())
        self.tables.suspended = suspended

    def _read(self, event: Event, read: Callable[[bytes], T]) -> T | None:
        return self.unreadable.guard(event.key, lambda: None if event.removed else read(event.record.value), None)

    def _fold_pod(self, key: str, event: Event) -> None:
        row = self._read(event, read_endpoint)
        new = (row, event.revision) if row else None
        self.tables.move_pod(self.pods.set_pod(key, new), new)

    def _fold_identity(self, number: str, event: Event) -> None:
        if number.isdecimal():
            self.tables.outdated.update(self.pods.set_identity(int(number), self._read(event, read_terms)))

    def _fold_object(self, _: str, event: Event) -> None:
        key = self._keys.object_key(event.key)
        found = self._read(event, partial(read_object, key))
        (self.catalog.damaged.discard if found or event.removed else self.catalog.damaged.add)(key)
        self.tables.outdated.update(self.catalog.set_object(key, found))
        self.advertising.note_object(key)
        if found is None:
            self.tables.conditions.set(key, None)
        if key.startswith(PoolSpec.kind):
            for service in self.catalog.public:
                self.tables.touch(service)

    def _fold_allocation(self, service: str, event: Event) -> None:
        self.catalog.set_allocation(service, self._read(event, read_allocation))
        self.tables.outdated.add(service)

    def _fold_mark(self, key: str, event: Event) -> None:
        *names, tag = key.split("/", 2)
        service, mark = "/".join(names), self._read(event, _MARK.decode)
        self.catalog.marks.set(service, tag, (mark, event.revision) if mark else None)
        if address := checked_address(tag):
            self.tables.touch(service, (address,))
        else:
            self.tables.outdated.add(service)

    def _fold_head(self, rest: str, event: Event) -> None:
        if not rest:
            self.head = self._read(event, _HEAD.decode) or Head()
            self.head_record = None if event.removed else event.record
            self.recent[event.revision] = self.head.accepted_ns, self.heard_ns
            if len(self.recent) > RECENT_CHANGES:
                del self.recent[next(iter(self.recent))]

    def _fold_precedence(self, rest: str, event: Event) -> None:
        if not rest:
            self.precedence = 0 if event.removed else event.revision

    def _fold_node(self, node: str, event: Event) -> None:
        site = self._read(event, Site.read)
        self.advertising.set_node(node, _NODE.decode(event.record.value) if site else None)
        self.tables.touch_spans(self.topology.update(node, site, is_stale=node in self.topology.stale))

    def _fold_node_labels(self, node: str, event: Event) -> None:
        self.advertising.set_labels(node, self._read(event, _NODE_LABELS.decode))

    def _fold_api_server(self, prefix: str, event: Event) -> None:
        assign(self.tables.api_servers, prefix, self._read(event, lambda _: str(ip_interface(prefix).ip)))
        self.tables.outdated.add(API_SERVICE)

    def _fold_staleness(self, node: str, event: Event) -> None:
        self.tables.touch_spans(self.topology.update(node, self.topology.sites.get(node), is_stale=not event.removed))

    def _fold_pod_pool(self, name: str, event: Event) -> None:
        assign(self.pod_pools, name, self._read(event, PodPool.read))
        self.advertising.set_pod_pool(name, self.pod_pools.get(name))

    def _fold_remote(self, cluster: str, event: Event) -> None:
        remote = self._read(event, _REMOTE.decode)
        assign(self._memberships, cluster, remote.membership if remote else None)

    def _fold_shared(self, key: str, event: Event) -> None:
        cluster, _, rest = key.partition("/")
        service, _, address = rest.rpartition("/")
        old, new = self.remotes.backends[service].get((cluster, address)), self._read(event, partial(read_shared, key))
        self.remotes.backends.set(service, (cluster, address), new)
        self.tables.move_shared(service, cluster, old, new)

    def _fold_standing(self, cluster: str, event: Event) -> None:
        if bool(self._read(event, read_draining)) != (cluster in self.remotes.draining):
            self.remotes.draining ^= {cluster}
            self.tables.touch_cluster(cluster)
