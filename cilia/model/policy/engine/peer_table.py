"""Keeps the selector index up to date with identities and their pods, and records the changes."""

from collections.abc import Iterable

from cilia.contracts.gateway_labels import INGRESS
from cilia.contracts.identities import is_reserved
from cilia.contracts.ids import Identity
from cilia.contracts.labels import Labels
from cilia.contracts.node_addresses import UNDERLAY
from cilia.model.policy.engine.clusters import LocalScope
from cilia.model.policy.engine.comparison import PeerChanges
from cilia.model.policy.engine.events import (
    EndpointsChanged,
)
from cilia.model.policy.engine.networks import NetworkSpecs
from cilia.model.policy.engine.options import Options
from cilia.model.policy.engine.peer_classes import NO_PORTS
from cilia.model.policy.engine.pod_addresses import PodAddresses
from cilia.model.policy.engine.reserved import reserved_labels
from cilia.model.policy.engine.rules import CIDR, CIDR_GROUP, RESERVED, LabelView, Prefix, PrefixGroup
from cilia.model.policy.engine.selector_index import SelectorIndex
from cilia.model.policy.engine.selectors import ANY_POD, ContainerPort, Peer, PeerInfo, make_peer


class PeerTable:
    """The labels, addresses and named ports of all identities.

    Attributes:
        workloads: The identities that need a policy map.
        named: The labels that CIDR groups give to their prefixes.
    """

    def __init__(self, options: Options) -> None:
        self._options = options
        self.home = options.home
        self.index = SelectorIndex(self.home.name)
        self.networks = NetworkSpecs(self.index)
        self.labels: dict[Identity, Labels] = {}
        self.workloads: set[Identity] = set()
        self.named: dict[Prefix, LabelView] = {}
        self._addresses: dict[Identity, PodAddresses] = {}
        self._ports: dict[Identity, frozenset[ContainerPort]] = {}
        self._stale_subjects: set[Identity] = set()
        self._seen_before: dict[Identity, PeerInfo | None] = {}
        """The previous state of the peers that the current batch has changed."""
        for identity, labels in reserved_labels(options.dual_stack).items():
            self.put_identity(identity, labels)
        self.index.put(make_peer(ANY_POD, frozenset(), home=self.home))

    def take_changes(self) -> tuple[PeerChanges, set[Identity]]:
        """End a batch. Return the changed peers, and the identities that may need a new group."""
        moves = {
            identity: (before, now)
            for identity, before in self._seen_before.items()
            if before != (now := self.index.seen(identity))
        }
        self._seen_before.clear()
        stale, self._stale_subjects = self._stale_subjects, set()
        return moves, stale

    def is_affected_by(self, event: EndpointsChanged) -> bool:
        """Return True if a change of pods alters an identity's named ports or selectors."""
        identity = event.identity
        if identity not in self.labels:
            return False
        if self._ports.get(identity, NO_PORTS) != event.ports:
            return True
        addresses = self._addresses[identity]
        addresses.exchange(event.added, event.removed)
        try:
            return bool(self.index.find_readdressed(identity))
        finally:
            addresses.exchange(event.removed, event.added)

    def name_prefixes(self, groups: Iterable[PrefixGroup]) -> None:
        """Recompute the labels of CIDR identities from all CIDR groups."""
        self.named = {}
        for each in groups:
            for prefix in () if each.is_unreadable else each.prefixes:
                view = self.named.setdefault(prefix, {})
                view.update({(CIDR_GROUP, name): value for name, value in each.labels})
        for identity, labels in self.labels.items():
            if any(label.source in (CIDR, UNDERLAY + CIDR) for label in labels):
                self.put_identity(identity, labels)

    def set_local_scope(self, home: LocalScope) -> None:
        """Change the clusters that selectors cover by default."""
        if home != self.home:
            self.home = home
            for identity in set[Identity]().union(*self.index.remote.values()):
                self._replace_peer(identity, self._build_peer(identity))

    def put_identity(self, identity: Identity, labels: Labels) -> None:
        """Add or change an identity."""
        self.labels[identity] = labels
        if self._may_be_subject(identity, labels):
            self.workloads.add(identity)
        else:
            self.workloads.discard(identity)
        self._replace_peer(identity, self._build_peer(identity))

    def _build_peer(self, identity: Identity) -> Peer:
        return make_peer(
            identity,
            self.labels[identity],
            addresses=self._addresses.setdefault(identity, PodAddresses()),
            ports=self._ports.get(identity, NO_PORTS),
            named=self.named,
            home=self.home,
        )

    def remove_identity(self, identity: Identity) -> None:
        """Remove an identity, if it exists."""
        self.labels.pop(identity, None)
        self.workloads.discard(identity)
        if not self._addresses.get(identity, NO_PORTS):
            self._addresses.pop(identity, None)
        self._replace_peer(identity, None)

    def put_endpoints(self, event: EndpointsChanged) -> None:
        """Update an identity's addresses and named ports."""
        identity, is_known = event.identity, event.identity in self.labels
        addresses = self._addresses.setdefault(identity, PodAddresses())
        outermost = addresses.outermost
        addresses.exchange(event.added, event.removed)
        if is_known:
            self._save_old_peer(identity)
            if self.index.readdress(identity, outermost=addresses.outermost != outermost):
                self._stale_subjects.add(identity)
        elif not addresses:
            del self._addresses[identity]
        had = self._ports.pop(identity, NO_PORTS)
        if event.ports:
            self._ports[identity] = event.ports
        if is_known and had != event.ports:
            self.put_identity(identity, self.labels[identity])

    def _save_old_peer(self, identity: Identity) -> None:
        """Save a peer's state before the current batch first changes it."""
        if identity not in self._seen_before:
            self._seen_before[identity] = self.index.seen(identity)

    def _replace_peer(self, identity: Identity, peer: Peer | None) -> None:
        self._save_old_peer(identity)
        if peer is None:
            self.index.remove(identity)
        else:
            self.index.put(peer)
        self.networks.put(identity, peer if identity in self.workloads else None)
        self._stale_subjects.add(identity)

    def _may_be_subject(self, identity: Identity, labels: Labels) -> bool:
        if is_reserved(identity):
            return identity in self._options.reserved_subjects
        return not self.home.remote_of(labels) and not any(
            label.source in (CIDR, RESERVED) and label != INGRESS for label in labels
        )
