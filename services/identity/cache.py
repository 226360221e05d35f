"""In-memory copy of the identities, endpoints and CIDR prefixes in etcd. No I/O.

Only one task updates this cache.

The cache may lag behind etcd, so a transaction verifies every decision based on it.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from copy import copy
from itertools import chain
from typing import Any, Final, Self

import msgspec

from cilia.contracts.identities import FIRST_ALLOCATED, PREFIX_SCOPE, Numbering, Reserved, node_range, prefix_range
from cilia.contracts.ids import EndpointId, Identity, NodeName, Revision
from cilia.contracts.keys import Keys
from cilia.contracts.labels import from_canonical
from cilia.contracts.mesh import cluster_of
from cilia.contracts.node_addresses import API_SERVICE, AddressLabels, Criterion, CriterionKind, address_keys, held_keys
from cilia.contracts.node_labels import NodeLabels
from cilia.contracts.service_parts import read_part
from cilia.contracts.tables import (
    ADDRESSES,
    IDENTITIES,
    PREFIXES,
    Endpoint,
    EndpointKey,
    IdentityRow,
    Node,
    PodAddresses,
    PodKey,
    PolicyObject,
    PrefixRow,
)
from cilia.model.label_filter import DEFAULT_FILTER, LabelFilter
from cilia.model.policy.engine.service_index import ServiceIndex
from cilia.model.policy.engine.service_peers import listed_prefixes
from cilia.model.policy.stored.policies import node_criteria_of, services_of, stored_prefixes
from cilia.runtime.concurrency.notify import Broadcast
from cilia.store.replica.cache import RowChange
from services.identity.address_history import AddressHistory
from services.identity.address_labels import has_reserved, node_labels, node_prefixes, prefix_labels, prefix_of
from services.identity.criteria import PodCriteria
from services.identity.endpoints import EndpointIndex
from services.identity.holds import read_criterion
from services.identity.member import Blocks
from services.identity.node_addresses import NodeAddresses, StoredLabels
from services.identity.numbering import NUMBERING_DECODER
from services.identity.remote_identities import RemoteIdentities

_ENDPOINT_DECODER: Final = msgspec.json.Decoder(Endpoint)
_NODE_DECODER: Final = msgspec.json.Decoder(Node)
_NODE_LABELS: Final = msgspec.json.Decoder(NodeLabels)
_ADDRESS_LABELS_DECODER: Final = msgspec.json.Decoder(AddressLabels)
_POLICY_DECODER: Final = msgspec.json.Decoder(PolicyObject)


Change = RowChange[Any, Any]


class IdentityCache:
    """Tracks identities, their users, and their garbage collection marks.

    Args:
        numbering: The ID range to assume until one is read from etcd; None selects the default.
    """

    def __init__(
        self,
        keys: Keys,
        numbering: Numbering | None = None,
        *,
        cidrs_match_nodes: bool = False,
        rules: LabelFilter = DEFAULT_FILTER,
    ) -> None:
        self._keys = keys
        self.criteria = PodCriteria(keys, rules)
        self.on_pod_change: Callable[[Endpoint | None], None] | None = None
        """Called with each written endpoint, and with None when the criteria may have changed."""
        self._cidrs_match_nodes = cidrs_match_nodes
        self._about_addresses = (keys.node_labels, address_keys(keys), held_keys(keys))
        self._policies = (*keys.policy_prefixes, keys.hosts.documents)
        self.addresses_changed = Broadcast()
        self.address_changes = 0
        """Number of notifications of ``addresses_changed``."""
        self.numbering = numbering or Numbering()
        """The most recently stored ID range. It remains valid if its key is deleted."""
        self.prefixes = (
            keys.identities,
            keys.identity_refs,
            keys.identities_unused,
            keys.endpoints,
            *self._policies,
            keys.nodes,
            keys.services,
            keys.numbering,
            keys.remote_identities,
            keys.remote_endpoints,
            *self._about_addresses,
            *self.criteria.prefixes,
            keys.stale,
        )
        """The etcd key prefixes that this cache needs."""
        self.on_listed: Callable[[], None] = lambda: None
        """Called when the backends of a Service that a policy names may lack an identity."""
        self.history = AddressHistory()
        self.clear()

    def clear(self) -> None:
        """Discard all state before a full reload from etcd."""
        self.history.reset()
        self.criteria = PodCriteria(self._keys, self.criteria.rules)
        self._twins: dict[EndpointKey, Identity] = {}
        self.stale: set[NodeName] = set()
        """The nodes whose agents send no heartbeats."""
        self.endpoints = EndpointIndex(self.history)
        self.addresses = NodeAddresses(cidrs_match_nodes=self._cidrs_match_nodes)
        self._addresses_with: dict[str, set[str]] = {}
        """Canonical labels -> the addresses for which they are stored."""
        self.numbering_revision = Revision(0)
        """The revision of the ID range's key, or 0 if the key does not exist."""
        self.strays: set[Identity] = set()
        """Local pod identities that were allocated in a previous ID range."""
        self._remote = RemoteIdentities()
        self._numbers: dict[str, Identity] = {}
        self._created: dict[Identity, Revision] = {}
        self.uses: dict[str, Identity] = {}
        """Keys of references -> the identity that each uses."""
        self._users: Counter[Identity] = Counter()
        self.marks: dict[Identity, Revision] = {}
        """Identities marked as unused, and the revision of the mark."""
        self.identities: dict[Identity, str] = {}
        """The canonical labels of each identity of the local cluster."""
        self._required_by: dict[str, tuple[str, ...]] = {}
        self._services = ServiceIndex()
        self._required: Counter[str] = Counter()
        self._nodes: dict[str, tuple[str, tuple[str, ...]]] = {}
        """Key of a node -> its canonical labels and its addresses as prefixes."""
        self._node_of_address: dict[str, tuple[str, str]] = {}
        """Address of a node as a prefix -> the node's key and canonical labels."""
        self.blocks: dict[NodeName, Blocks] = {}
        """Blocks of each node."""
        self.absent: dict[NodeName, Revision] = {}
        """The nodes whose pods a rebuilt etcd lacks, with the revisions of their rows."""

    def blank(self) -> Self:
        """Return an empty cache with the same settings and the same notifications."""
        blank = copy(self)
        blank.history, blank.on_pod_change = AddressHistory(), None
        blank.clear()
        return blank

    def adopt(self, loaded: Self) -> Iterable[None]:
        """Take over the state of a loaded cache now; return the steps that free the old state."""
        freeing = chain(self.endpoints.drain(), self.history.began.drain())
        loaded.history = loaded.endpoints.history = self.history
        vars(self).update(vars(loaded), on_pod_change=self.on_pod_change)
        self._notify_pods()
        self.history.reset()
        self._notify_addresses()
        return freeing

    def identity_of(self, canonical: str) -> Identity | None:
        """Return the identity of a label set, or None if it has none."""
        return self._numbers.get(canonical)

    def labels_of(self, identity: Identity) -> str:
        """Return the canonical labels of a local or remote-cluster identity; empty if unknown."""
        return self.identities.get(identity) or self._remote.labels_of(identity)

    def is_out_of_range(self, identity: int) -> bool:
        """Return True for a pod identity outside the cluster's current ID range."""
        return FIRST_ALLOCATED <= identity < PREFIX_SCOPE and identity not in self.numbering.numbers

    def count_users(self, identity: Identity) -> int:
        """Count the endpoints and references that use an identity."""
        return self._users[identity] + self.endpoints.users[identity]

    def is_required(self, canonical: str) -> bool:
        """Return True if a policy, a Service or a node needs an identity for these labels."""
        return canonical in self._required

    def unused(self) -> dict[Identity, Revision]:
        """Return the unused identities, each with the revision of its master key.

        An absent node may use any pod identity that is older than its row.
        """
        reserved = max(self.absent.values(), default=0)
        return {
            identity: revision
            for identity, revision in self._created.items()
            if identity not in self.endpoints.users
            and identity not in self._users
            and (revision > reserved or identity >= PREFIX_SCOPE)
            and self.identities[identity] not in self._required
        }

    def missing_label_sets(self) -> tuple[str, ...]:
        """Return the required prefix and node label sets whose identity is absent or marked
        unused.
        """
        return tuple(labels for labels in self._required if self._unmarked_identity(labels) is None)

    def api_server_addresses(self) -> set[Criterion]:
        """Return the addresses that Kubernetes lists for its API servers."""
        parts = [part for part in self._services.parts_of(API_SERVICE) if part.is_imported]
        return {Criterion(CriterionKind.LISTED_SERVER, str(each)) for each in listed_prefixes(parts)}

    def default_labels(self, address: str) -> str:
        """Return the canonical labels that a node's row gives its address; empty if none."""
        return self._node_of_address.get(address, ("", ""))[1]

    def _unmarked_identity(self, labels: str) -> Identity | None:
        """Return the identity of canonical labels, unless it is marked for garbage collection."""
        identity = self._numbers.get(labels)
        return None if identity in self.marks else identity

    def put(self, key: str, value: bytes, revision: Revision) -> Iterable[Change]:
        """Apply a write of an etcd key, and return the resulting row changes."""
        keys = self._keys
        if key.startswith(keys.endpoints):
            return self._put_endpoint(_ENDPOINT_DECODER.decode(value), revision)
        if key.startswith(keys.identities):
            return self._put_identity(Identity(int(key.removeprefix(keys.identities))), value.decode(), revision)
        if key.startswith(keys.identity_refs):
            self._add_reference(key, Identity(int(key.removeprefix(keys.identity_refs).partition("/")[0])))
        elif key.startswith(keys.identities_unused):
            identity = Identity(int(key.removeprefix(keys.identities_unused)))
            self.marks[identity] = revision
            return self._prefix_changes(identity)
        elif key.startswith(self._policies):
            policy = _POLICY_DECODER.decode(value)
            self.criteria.set_policy(key, policy)
            self._notify_pods()
            self._require_identities(key, tuple(map(prefix_labels, stored_prefixes(policy))))
            self._put_criteria(key, node_criteria_of(policy))
            self._require_backend_identities(self._services.set_references(key, services_of(policy)))
        elif key.startswith(keys.services):
            self._apply_service_object(key, value)
        elif key.startswith((*self.criteria.prefixes, keys.stale)):
            self._apply_criteria_key(key, value, revision)
        elif key.startswith(keys.nodes):
            return self._put_node_row(key, _NODE_DECODER.decode(value), revision)
        elif key.startswith(self._about_addresses):
            return self._apply_address_key(key, value, revision)
        elif key == keys.numbering:
            self._put_numbering(NUMBERING_DECODER.decode(value), revision)
        else:
            return self._put_remote(key, value, revision)
        return ()

    def delete(self, key: str) -> Iterable[Change]:
        """Apply the deletion of an etcd key, and return the resulting row changes."""
        keys = self._keys
        if key.startswith(keys.endpoints):
            pod = _endpoint_key(key.removeprefix(keys.endpoints))
            return *self.endpoints.delete(pod), *self._twin_changes(pod, None, Revision(0))
        if key.startswith(keys.identities):
            return self._delete_identity(Identity(int(key.removeprefix(keys.identities))))
        if key.startswith(keys.identity_refs):
            self._remove_reference(key)
        elif key.startswith(keys.identities_unused):
            identity = Identity(int(key.removeprefix(keys.identities_unused)))
            self.marks.pop(identity, None)
            return self._prefix_changes(identity)
        elif key.startswith(self._policies):
            self.criteria.set_policy(key, None)
            self._notify_pods()
            self._require_identities(key, ())
            self._put_criteria(key, ())
            self._require_backend_identities(self._services.set_references(key, frozenset()))
        elif key.startswith(keys.services):
            self._apply_service_object(key, None)
        elif key.startswith((*self.criteria.prefixes, keys.stale)):
            self._apply_criteria_key(key, None, Revision(0))
        elif key.startswith(keys.nodes):
            self.absent.pop(NodeName(key.removeprefix(keys.nodes)), None)
            self.blocks.pop(NodeName(key.removeprefix(keys.nodes)), None)
            self.addresses.put_node(key.removeprefix(keys.nodes), None)
            return self._put_node(key, "", ())
        elif key.startswith(self._about_addresses):
            return self._apply_address_key(key, None, Revision(0))
        elif key == keys.numbering:
            self.numbering_revision = Revision(0)
        else:
            return self._delete_remote(key)
        return ()

    def _put_endpoint(self, row: Endpoint, revision: Revision) -> tuple[Change, ...]:
        changes = self.endpoints.put(row, revision)
        self._notify_pods(row)
        return *changes, *self._twin_changes(EndpointKey(row.node, row.id), row, revision)

    def _twin_changes(self, key: EndpointKey, row: Endpoint | None, revision: Revision) -> Iterator[Change]:
        """List a moving pod's addresses under its twin identity too, with a weaker claim.

        Shards have no order, so a node could otherwise lack the addresses for a moment.
        """
        if (previous := self._twins.pop(key, None)) and not (row and row.identity == previous):
            yield RowChange(ADDRESSES, PodKey(previous, key.node, key.id), None)
        if row and row.twin_identity not in (0, row.identity):
            self._twins[key] = row.twin_identity
            claim = PodAddresses(row.ipv4, row.ipv6, Revision(revision - 1))
            yield RowChange(ADDRESSES, PodKey(row.twin_identity, key.node, key.id), claim)

    def _notify_pods(self, row: Endpoint | None = None) -> None:
        if self.on_pod_change:
            self.on_pod_change(row)

    def _apply_service_object(self, key: str, value: bytes | None) -> None:
        self._require_backend_identities(self._services.put(key, None if value is None else read_part(value)))
        if self.criteria.set_service_object(key, value):
            self._notify_pods()

    def _apply_criteria_key(self, key: str, value: bytes | None, revision: Revision) -> None:
        self._notify_pods()
        if key.startswith(self._keys.stale):
            (self.stale.discard if value is None else self.stale.add)(NodeName(key.removeprefix(self._keys.stale)))
        else:
            self.criteria.apply(key, value, revision)

    def _apply_address_key(self, key: str, value: bytes | None, revision: Revision) -> tuple[Change, ...]:
        """Apply a key with the labels of a Node or an address, or with a held criterion."""
        of_nodes, of_addresses, held = self._about_addresses
        self._notify_addresses()
        if key.startswith(of_addresses):
            stored = None if value is None else StoredLabels(_read_address_labels(value), revision)
            return (self._put_address(key, key.removeprefix(of_addresses), stored),)
        if key.startswith(of_nodes):
            self.addresses.put_labels(key.removeprefix(of_nodes), None if value is None else _NODE_LABELS.decode(value))
            return ()
        criterion = read_criterion(*key.removeprefix(held).partition("/")[::2])
        self.addresses.held.pop(criterion, None)
        if value is not None:
            self.addresses.held[criterion] = revision
        self._put_criteria(key, () if value is None else (criterion,))
        return ()

    def _put_address(self, key: str, address: str, stored: StoredLabels | None) -> Change:
        prefix_labels(address)  # raises for an unreadable key, before any state changes
        needed = tuple({stored.labels.labels, stored.labels.host} - {""}) if stored else ()
        for labels in self._required_by.get(key, ()):
            self._addresses_with[labels].discard(address)
            if not self._addresses_with[labels]:
                del self._addresses_with[labels]
        for labels in needed:
            self._addresses_with.setdefault(labels, set()).add(address)
        self._require_identities(key, needed)
        self.addresses.put_stored(address, stored)
        return self._prefix_row_change(address)

    def _put_criteria(self, source: str, criteria: Iterable[Criterion]) -> None:
        self.addresses.put_criteria(source, criteria)
        self._notify_addresses()

    def _notify_addresses(self) -> None:
        self.address_changes += 1
        self.addresses_changed.notify()

    def _put_remote(self, key: str, value: bytes, revision: Revision) -> tuple[Change, ...]:
        """Apply a remote cluster's row to the tables. Allocation and garbage collection ignore it.

        Raises:
            ValueError: An endpoint does not match its key, so it could impersonate a local pod.
        """
        if key.startswith(self._keys.remote_endpoints):
            row, named = _ENDPOINT_DECODER.decode(value), _endpoint_key(key.removeprefix(self._keys.remote_endpoints))
            if EndpointKey(row.node, row.id) != named or not cluster_of(row.node):
                raise ValueError(
                    f"endpoint {row.node}/{row.id} is stored under an etcd key that does not match its cluster, node or ID"
                )
            return self._put_endpoint(row, revision)
        if key.startswith(self._keys.remote_identities):
            from_canonical(canonical := value.decode())  # unreadable labels are not kept
            return (self._identity_change(self._remote.put(key, canonical)),)
        return ()

    def _delete_remote(self, key: str) -> tuple[Change, ...]:
        if key.startswith(self._keys.remote_endpoints):
            named = _endpoint_key(key.removeprefix(self._keys.remote_endpoints))
            return self.endpoints.delete(named) if cluster_of(named.node) else ()
        if key.startswith(self._keys.remote_identities):
            return (self._identity_change(self._remote.delete(key)),)
        return ()

    def _put_numbering(self, numbering: Numbering, revision: Revision) -> None:
        self.numbering, self.numbering_revision = numbering, revision
        self.strays = set(filter(self.is_out_of_range, self.identities))
        self._numbers |= {labels: number for number, labels in self.identities.items() if number not in self.strays}

    def _identity_change(self, identity: Identity) -> Change:
        canonical = self.labels_of(identity)
        return RowChange(IDENTITIES, identity, identity_row(canonical) if canonical else None)

    def _put_identity(self, identity: Identity, canonical: str, revision: Revision) -> tuple[Change, ...]:
        row = identity_row(canonical)
        self.identities[identity] = canonical
        if self.is_out_of_range(identity):
            self.strays.add(identity)
            self._numbers.setdefault(canonical, identity)  # its replacement takes precedence
        else:
            self._numbers[canonical] = identity
        self._created[identity] = revision
        return (RowChange(IDENTITIES, identity, row), *self._prefix_changes(identity))

    def _delete_identity(self, identity: Identity) -> tuple[Change, ...]:
        prefixes = self._prefixes_of(identity)
        canonical = self.identities.pop(identity, None)
        self._created.pop(identity, None)
        self.strays.discard(identity)
        if canonical is not None and self._numbers.get(canonical) == identity:
            del self._numbers[canonical]
        return (self._identity_change(identity), *map(self._prefix_row_change, prefixes))

    def _prefix_changes(self, identity: Identity) -> tuple[Change, ...]:
        return tuple(map(self._prefix_row_change, self._prefixes_of(identity)))

    def _prefix_row_change(self, prefix: str) -> Change:
        """Return a prefix's current row. A node's identity takes precedence over a CIDR
        identity.
        """
        stored = self.addresses.stored.get(prefix)
        # Stored labels keep their identities, so a late mark of garbage collection does not count.
        if stored and (identity := self.identity_of(stored.labels.labels)):
            host = self.identity_of(stored.labels.host) or Identity(0)
            is_api_server = has_reserved(stored.labels.labels, Reserved.KUBE_APISERVER)
            return RowChange(PREFIXES, prefix, PrefixRow(identity, host, is_api_server))
        identity = self._unmarked_identity(self.default_labels(prefix) or prefix_labels(prefix))
        return RowChange(PREFIXES, prefix, None if identity is None else PrefixRow(identity))

    def _prefixes_of(self, identity: Identity) -> tuple[str, ...]:
        """Return the prefixes that have an identity. A pod identity has none."""
        canonical = self.identities.get(identity, "")
        found = sorted(self._addresses_with.get(canonical, ()))
        if identity in node_range():
            found.extend(prefix for prefix, (_, labels) in self._node_of_address.items() if labels == canonical)
        elif canonical and identity in prefix_range():
            found.append(prefix_of(from_canonical(canonical)))
        return tuple(dict.fromkeys(found))

    def _put_node_row(self, key: str, row: Node, revision: Revision) -> tuple[Change, ...]:
        self.blocks[row.name] = Blocks(revision, row.pod_cidrs)
        self.absent.pop(row.name, None)
        if row.is_absent:
            self.absent[row.name] = revision
        labels = node_labels(row.labels)
        self.addresses.put_node(key.removeprefix(self._keys.nodes), row)
        return self._put_node(key, labels, node_prefixes(row))

    def _put_node(self, key: str, labels: str, prefixes: tuple[str, ...]) -> tuple[Change, ...]:
        """Record the labels and addresses of a node. A node without labels is not recorded."""
        self._notify_addresses()
        node = (labels, prefixes) if labels else ("", ())
        _, before = previous = self._nodes.pop(key, ("", ()))
        if labels:
            self._nodes[key] = node
        if node == previous:
            return ()
        for prefix in before:
            if self._node_of_address.get(prefix, ("", ""))[0] == key:
                del self._node_of_address[prefix]
        self._node_of_address.update(dict.fromkeys(node[1], (key, labels)))
        self._require_identities(key, (labels,) if labels else ())
        return tuple(map(self._prefix_row_change, {*before, *node[1]}))

    def _require_backend_identities(self, services: Iterable[str]) -> None:
        """Require identities for the listed backends of the given Services that policies name."""
        for service in services:
            listed = listed_prefixes(self._services.parts_of(service)) if self._services.is_named(service) else []
            self._require_identities(service, tuple(prefix_labels(str(prefix)) for prefix in listed))
            self.addresses.put_criteria(service, (Criterion(CriterionKind.CIDR, str(prefix)) for prefix in listed))
            if listed or service == API_SERVICE:
                self._notify_addresses()
            if listed:
                self.on_listed()

    def _require_identities(self, key: str, labels: tuple[str, ...]) -> None:
        """Record the label sets for which a policy, a Service or a node needs identities."""
        for each in self._required_by.pop(key, ()):
            self._required[each] -= 1
            if not self._required[each]:
                del self._required[each]
        if labels:
            self._required_by[key] = labels
            self._required.update(labels)

    def _add_reference(self, key: str, identity: Identity) -> None:
        self._remove_reference(key)
        self.uses[key] = identity
        self._users[identity] += 1

    def _remove_reference(self, key: str) -> None:
        identity = self.uses.pop(key, None)
        if identity is None:
            return
        self._users[identity] -= 1
        if not self._users[identity]:
            del self._users[identity]


def _read_address_labels(value: bytes) -> AddressLabels:
    """Decode stored labels. Unreadable ones become empty, so that the leader replaces them."""
    try:
        return _ADDRESS_LABELS_DECODER.decode(value)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return AddressLabels("")


def _endpoint_key(path: str) -> EndpointKey:
    """Read ``<node>/<id>``; a remote node's name has a slash itself."""
    node, _, number = path.rpartition("/")
    return EndpointKey(NodeName(node), EndpointId(int(number)))


def identity_row(canonical: str) -> IdentityRow:
    """Return the row of a label set: its labels as text, sorted."""
    return IdentityRow(tuple(sorted(map(str, from_canonical(canonical)))))
