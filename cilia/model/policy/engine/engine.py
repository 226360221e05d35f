"""The policy engine: incrementally computes policy map entries from identities and policies.

It uses no clock and does no I/O. The result depends only on the current state: for any order or
batching of events, it equals what a new engine computes from the final state.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Set
from contextlib import contextmanager
from typing import assert_never

from cilia.contracts.ids import Identity
from cilia.contracts.inspection import ClusterNetworks
from cilia.contracts.labels import NAMESPACE, NAMESPACE_LABELS, Label, Labels
from cilia.contracts.shared_rules import Enforcement
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.model.policy.engine.bound_specs import BoundSpec, BoundSpecs
from cilia.model.policy.engine.clusters import LocalScope
from cilia.model.policy.engine.differences import Difference
from cilia.model.policy.engine.events import (
    EndpointsChanged,
    Event,
    HostVersionPut,
    IdentityPut,
    IdentityRemoved,
    ModeSet,
    NetworksChanged,
    PolicyPut,
    PolicyRemoved,
    ServiceChanged,
)
from cilia.model.policy.engine.host_subjects import HostSubjects
from cilia.model.policy.engine.layer7 import Listeners, with_raw_paths
from cilia.model.policy.engine.names import NameLists
from cilia.model.policy.engine.options import Mode, Options
from cilia.model.policy.engine.peer_table import PeerTable
from cilia.model.policy.engine.probes import with_probe_ports
from cilia.model.policy.engine.remote_gateways import without_remote_gateways
from cilia.model.policy.engine.rules import LabelView, Policy, Prefix, PrefixGroup, Selector, Spec
from cilia.model.policy.engine.secret_scope import without_foreign_secrets
from cilia.model.policy.engine.selectors import Peer, Selection
from cilia.model.policy.engine.service_index import ServiceIndex
from cilia.model.policy.engine.service_peers import with_peers
from cilia.model.policy.engine.shards import INIT, Shards
from cilia.model.policy.engine.tier_networks import with_family_peers
from cilia.model.policy.engine.unknown_pods import denying_unknown_pods
from cilia.model.policy.engine.unreadable_groups import with_fallbacks

__all__ = ["INIT", "Engine"]


class Engine:
    """Keeps policies and identities, and returns the policy map changes for each batch of
    events.
    """

    def __init__(self, options: Options | None = None, *, shared: bool = False) -> None:
        self._options = options or Options()
        self._mode = self._options.mode
        self._audit = False
        self._peers = PeerTable(self._options)
        self._index = self._peers.index
        self._specs = BoundSpecs(self._index)
        self.services = ServiceIndex()
        self.hosts = HostSubjects(self._index, self.services)
        self.host_policies: dict[str, tuple[Spec, ...]] = {}
        """Policy key -> its host specs, unless it is in shadow. Only versions enforce them."""
        self._shards = Shards(self._peers, self._specs, self.hosts, self._enforcement(), shared=shared)
        self.networks = self._peers.networks
        self.shared_sets = self._shards.sets
        self._prefix_groups: dict[str, PrefixGroup] = {}
        self._unreadable_groups: list[PrefixGroup] = []
        self._prefixes: set[Prefix] | None = None
        self.dns_subjects: dict[str, set[Selector]] = {}
        """Policy key -> subject selectors of its enforced specs that have a DNS rule."""
        self.layer7_policies: set[str] = set()
        """Keys of the enforced policies that have HTTP or TLS rules."""
        self._cluster_networks: dict[str, ClusterNetworks] = {}
        self._stale_policies: set[str] = set()
        self._changed_specs: set[BoundSpec] = set()
        self._keepers = 0

    @property
    def is_shared(self) -> bool:
        """Whether rows have the shared form (:mod:`cilia.contracts.shared_rules`)."""
        return self._shards.is_shared

    @property
    def shards(self) -> set[Identity]:
        """The numbers of all subjects and shared sets, and that of the shared layer."""
        return {*self._shards.groups.of_subject, *self.shared_sets.numbers}

    @property
    def shared_subjects_changed(self) -> Set[Identity]:
        """The layered subjects that the last batch's change of the shared layer may affect."""
        return self._shards.affected_by_shared_layer()

    @property
    def subjects(self) -> Set[Identity]:
        """The identities that have a policy map."""
        return self._shards.subjects

    @property
    def labels(self) -> Mapping[Identity, Labels]:
        """The labels of every known identity."""
        return self._peers.labels

    @property
    def mode(self) -> Mode:
        """The current enforcement mode."""
        return self._mode

    @property
    def audit(self) -> bool:
        """Whether the cluster is in audit mode, in which denied traffic is forwarded and
        reported.
        """
        return self._audit

    @property
    def home(self) -> LocalScope:
        """The local cluster's name, and the current default cluster scope of selectors."""
        return self._peers.home

    @property
    def options(self) -> Options:
        """Options that the engine was made with."""
        return self._options

    @property
    def cluster_networks(self) -> tuple[ClusterNetworks, ...]:
        """The networks of all pools and remote clusters."""
        return *self._options.networks, *self._cluster_networks.values()

    @property
    def named(self) -> Mapping[Prefix, LabelView]:
        """The labels that CIDR groups give to their prefixes."""
        return self._peers.named

    @property
    def prefixes(self) -> Set[Prefix]:
        """Prefixes that policies and groups name."""
        if self._prefixes is None:
            self._prefixes = {prefix for policy in self.policies.values() for prefix in policy.prefixes}
        return self._prefixes

    @property
    def policies(self) -> dict[str, Policy]:
        """All policies that have an enforced spec or a CIDR group, by key."""
        return {key: self.policy(key) for key in (*self._specs, *self._prefix_groups, *self.host_policies)}

    def policy(self, key: str) -> Policy:
        """Return a policy, or an empty policy if the key is unknown."""
        group, host_specs = self._prefix_groups.get(key), self.host_policies.get(key, ())
        return Policy(key, self._specs.of_policy(key), group=group, host_specs=host_specs)

    def host_version(self, number: Identity) -> HostVersionPut | None:
        """Return a host version with the current peers of its Services; None if it is unknown."""
        if (found := self.hosts.versions.get(number)) is None:
            return None
        return HostVersionPut(number, tuple(with_peers(each, self.services) for each in found.policies), found.audit)

    def peer(self, identity: Identity) -> Peer | None:
        """Return an identity in the form that selectors match, or None if it is unknown."""
        return self._index.peer(identity)

    def select(self, selector: Selector) -> Iterable[Identity]:
        """Return the identities that a selector selects."""
        return self._index.select(selector)

    @property
    def bound_specs(self) -> BoundSpecs:
        """The specs for pods with their resolved selectors, for read-only use."""
        return self._specs

    def selections_of(self, peer: Peer) -> Set[Selection]:
        """Return the selectors in use that select a real or hypothetical peer."""
        is_indexed = peer is self._index.peer(peer.identity)
        return self._index.selecting(peer.identity) if is_indexed else self._index.match(peer)

    def specs_of(self, subject: Identity) -> list[tuple[str, Spec]]:
        """Return the enforced specs that select a subject, each with its policy's key."""
        specs = self.hosts.specs_of(subject) or self._specs.of_subject(self._index.selecting(subject))
        return [(bound.policy, bound.spec) for bound in specs]

    def policies_of(self, subject: Peer) -> set[str]:
        """Return the keys of the enforced policies that select a real or hypothetical subject."""
        return {bound.policy for bound in self._specs.of_subject(self._index.match(subject))}

    def specs_selecting(self, peers: Iterable[Peer]) -> list[Spec]:
        """Return the enforced specs with a rule that distinguishes one of some pods from others."""
        return [bound.spec for bound in self._specs.of_peer(each for peer in peers for each in self._index.match(peer))]

    def labels_in_namespace(self, namespace: str, remote: str = "") -> dict[str, str]:
        """Return the labels of a local or remote namespace, taken from one of its identities."""
        place = Label("k8s", NAMESPACE, namespace)
        members = (
            each for each in self._peers.labels.values() if place in each and self._peers.home.remote_of(each) == remote
        )
        member = next(members, frozenset[Label]())
        return {label.key: label.value for label in member if label.key.startswith(NAMESPACE_LABELS)}

    def map_state(self, subject: Identity) -> dict[PolicyKey, PolicyEntry]:
        """Return all entries of a subject or a shared set.

        Raises:
            KeyError: There is no such subject or set.
        """
        group = self._shards.merged(subject)
        return group.rows(group.criteria.find_members(self._index)) if group else self.shared_sets.rows(subject)

    def rows(self, shard: Identity) -> dict[PolicyKey, PolicyEntry]:
        """Return the rows that agents receive. In the flat form, they equal :meth:`map_state`.

        Raises:
            KeyError: There is no such shard.
        """
        return self._shards.rows(shard)

    def is_layered(self, subject: Identity) -> bool:
        """Return True if a subject's rows are unmerged. Asking for its entries then merges them."""
        return subject in self._shards.layered

    def size_bound(self, subject: Identity) -> int:
        """Return an upper bound of :meth:`size`, without merging any rules."""
        group = self._shards.groups.of_subject.get(subject)
        return self._shards.size_bound((group,)) if group else self.shared_sets.size(subject)

    def max_size_bound(self) -> int:
        """Return the largest :meth:`size_bound` of any subject."""
        return self._shards.size_bound([each for each in self._shards.groups if each.subjects])

    def distinct_by_names(self, subjects: Iterable[Identity]) -> dict[Identity, list[Identity]]:
        """Group subjects by their DNS, ``toFQDNs`` and HTTP rules, under one of each group."""
        return self._shards.distinct_by_names(subjects)

    def size(self, subject: Identity) -> int:
        """Return how many entries a subject or a shared set has; 0 if it does not exist."""
        group = self._shards.merged(subject)
        return group.size if group is not None else self.shared_sets.size(subject)

    def shared_sets_of(self, subject: Identity) -> tuple[Identity, ...]:
        """Return the shared sets that a subject refers to. A layered subject may not use them."""
        return self._shards.sets_of(subject)

    def names_of(self, subject: Identity) -> NameLists:
        """Return the lists of name patterns in a subject's entries."""
        group = self._shards.merged(subject)
        return group.names if group is not None else frozenset()

    def listeners_of(self, subject: Identity) -> Listeners:
        """Return the HTTP and TLS rules in a subject's entries."""
        group = self._shards.merged(subject)
        return group.listeners if group is not None else frozenset()

    def is_affected_by(self, event: EndpointsChanged) -> bool:
        """Return True if a change of pods alters an identity's named ports or matching
        selectors.
        """
        return self._peers.is_affected_by(self._with_probes(event))

    def _with_probes(self, event: EndpointsChanged) -> EndpointsChanged:
        return with_probe_ports(event) if self._options.probes_pass else event

    def apply(self, events: Iterable[Event]) -> dict[Identity, Difference]:
        """Apply a batch of events, and return the changes of each shard's :meth:`rows`.

        Subjects with the same policy share one difference object. A removed subject has all its
        keys removed. Shared sets appear like subjects.

        Specs and groups that become unused are kept up to date for one more batch, because a dry
        run reverts its change, and the same change may then be committed.
        """
        return self._update(events, shared=self.is_shared, compare=True)

    def load(self, events: Iterable[Event]) -> None:
        """Apply events like :meth:`apply`, without the cost of computing the differences."""
        self._update(events, shared=self.is_shared, compare=False)
        self.max_size_bound()  # lays out all groups; otherwise the first change would have to

    @contextmanager
    def keeping_unused(self) -> Iterator[None]:
        """Keep what :meth:`prepare` computes. A batch may be running in another thread."""
        self._keepers += 1
        try:
            yield
        finally:
            self._keepers -= 1

    def prepare(self, changes: Collection[PolicyPut | PolicyRemoved]) -> None:
        """Apply a part of a large change and revert it, which changes no rows.

        Within :meth:`keeping_unused`, the whole change then reuses the specs, groups and
        differences of its parts. Other batches may be applied between the parts. The policies of
        one namespace should be in the same part. The engine must have been loaded.
        """
        undo = [
            PolicyPut(self.policy(each.policy.key if isinstance(each, PolicyPut) else each.key)) for each in changes
        ]
        self.apply(changes)
        self._update(undo, shared=self.is_shared, compare=False)

    def set_shared(self, shared: bool) -> None:
        """Switch the form. No differences are computed, so readers need new snapshots."""
        self._update((), shared=shared, compare=False)
        self.load(())

    def _update(self, events: Iterable[Event], *, shared: bool, compare: bool) -> dict[Identity, Difference]:
        for event in events:
            self._apply_event(event)
        self._stale_policies = self.hosts.refresh(self._stale_policies)
        while self._stale_policies:
            self._put_policy(self.policy(self._stale_policies.pop()))
        changed, self._changed_specs = self._changed_specs, set()
        keeps_unused = self._shards.groups.keeps_unused = self._keepers > 0
        differences = self._shards.update(changed, self._enforcement(), shared=shared, compare=compare)
        if keeps_unused:
            self._specs.keep()
        else:
            self._specs.release()
            self.networks.release()
            self.hosts.release()
        return differences

    def _enforcement(self) -> Enforcement:
        options = self._options
        return Enforcement(
            self._mode.value, self._audit, options.admit_host, options.probes_pass, self.home.peers.value
        )

    def discard(self) -> None:
        """Free the state piece by piece, to let other threads run. The engine is then unusable."""
        for part in (self, self._shards, self._shards.groups, self._peers, self._specs, self._index, self.services):
            for held in vars(part).values():
                while isinstance(held, dict | set) and held:
                    (held.popitem if isinstance(held, dict) else held.pop)()

    def _apply_event(self, event: Event) -> None:
        match event:
            case PolicyPut(policy):
                self._put_policy(policy)
            case PolicyRemoved(key):
                self._put_policy(Policy(key, ()))
            case HostVersionPut():
                self.hosts.put(event)
            case IdentityPut(identity, labels):
                self._peers.put_identity(identity, labels)
            case IdentityRemoved(identity):
                self._peers.remove_identity(identity)
            case EndpointsChanged():
                self._peers.put_endpoints(self._with_probes(event))
            case ServiceChanged(key, part):
                self._stale_policies |= self.services.affected_policies(key, part)
                self.services.put(key, part)
            case NetworksChanged(key, networks):
                if self._cluster_networks.pop(key, None) != networks:
                    self._stale_policies.update(each.policy for each in self._specs.enforced if each.spec.tier)
                if networks:
                    self._cluster_networks[key] = networks
            case ModeSet(mode, audit, peer_clusters):
                if peer_clusters is not self.home.peers:
                    self._stale_policies.update(self._specs)
                self._peers.set_local_scope(self._peers.home._replace(peers=peer_clusters))
                self._mode, self._audit = mode, audit
            case _:
                assert_never(event)

    def _put_group(self, key: str, group: PrefixGroup | None) -> None:
        """Store or remove (None) a CIDR group, and recompute the labels of CIDR identities."""
        if self._prefix_groups.get(key) == group:
            return
        if group is None:
            del self._prefix_groups[key]
        else:
            self._prefix_groups[key] = group
        unreadable = [each for _, each in sorted(self._prefix_groups.items()) if each.is_unreadable]
        if unreadable != self._unreadable_groups:
            self._unreadable_groups = unreadable
            self._stale_policies.update(self._specs)
        self._peers.name_prefixes(self._prefix_groups.values())

    def _put_policy(self, policy: Policy) -> None:
        self._prefixes = None
        self.host_policies.pop(policy.key, None)
        if policy.host_specs and not policy.shadow:
            self.host_policies[policy.key] = policy.host_specs
        policy = without_foreign_secrets(policy, self._options.shared_secret_namespaces)
        if policy.has_layer7 and not self._options.http_normalize_path:
            policy = with_raw_paths(policy)
        if self._options.beside_cilium:
            policy = denying_unknown_pods(policy)
        self._put_group(policy.key, policy.group)
        self.services.set_references(policy.key, frozenset() if policy.shadow else policy.services)
        policy = with_fallbacks(with_peers(policy, self.services), self._unreadable_groups)
        policy = without_remote_gateways(policy, self.home.peers)
        self._changed_specs ^= self._specs.put(with_family_peers(policy, self.cluster_networks))
        if policy.has_layer7 and not policy.shadow:
            self.layer7_policies.add(policy.key)
        else:
            self.layer7_policies.discard(policy.key)
        self.dns_subjects.pop(policy.key, None)
        if subjects := {spec.subject for spec in self._specs.of_policy(policy.key) if spec.has_dns_rule}:
            self.dns_subjects[policy.key] = subjects
