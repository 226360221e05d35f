"""Groups identities to which the same policies apply, so that their policy is computed once.

Such identities share one :class:`Group`. Within a group, peers that match the same selectors share
one set of policy map entries (cilia/model/policy/engine/peer_classes.py). The entries stay shared
on NATS and in the kernel (cilia/model/policy/engine/peersets.py). 10,000 identities thus need only
10,000 references and a few sets of entries. A new identity costs one lookup per affected group.
"""

from collections.abc import Hashable, Iterable, Iterator, Sequence

from cilia.contracts.ids import Identity
from cilia.contracts.layer7 import Unmatched
from cilia.contracts.shared_sets import SHARED_SET
from cilia.contracts.tables import (
    BY_NAME,
    FIRST_PEER_SET,
    NETWORK_MARK,
    REMOTE_POD,
    UNKNOWN_PODS,
    PolicyEntry,
)
from cilia.model.policy.engine.audit_marks import enforce_default_deny, find_marks, split_catch_all_marks
from cilia.model.policy.engine.base_group import BaseGroup, SharedSet
from cilia.model.policy.engine.bound_specs import BoundSpec
from cilia.model.policy.engine.group_keys import DEFAULT_POLICY_KEY, GroupKey
from cilia.model.policy.engine.layer7 import Listeners, authenticate_plain_allows, listeners_in, merge_layer7
from cilia.model.policy.engine.mapstate import (
    ALLOW,
    ANY_PEER,
    AUDITED_DEFAULT,
    AUDITED_DENY,
    AUTH,
    AUTH_FAILS,
    DENY,
    NO_ENTRIES,
    Entries,
    Match,
    RuleEntry,
    expand_rule,
    limit_audited_denials,
    lookup_in,
    merge_rule_entries,
)
from cilia.model.policy.engine.names import NameLists, merge_names, names_in
from cilia.model.policy.engine.peer_classes import NO_PORTS, Criteria, PeerClass
from cilia.model.policy.engine.peer_hash import hash_selectors
from cilia.model.policy.engine.peersets import Layout, PeerEntries, in_direction, lay_out, split_by_direction
from cilia.model.policy.engine.probes import admit_probes
from cilia.model.policy.engine.rules import Authentication, Rule
from cilia.model.policy.engine.selectors import (
    ANY_POD,
    NO_SELECTIONS,
    Selection,
    excludes_pods,
    tests_only_cluster,
)
from cilia.model.policy.engine.tier_merge import TierMerge
from cilia.model.policy.engine.unknown_pods import limit_to_allowed

_ADMIT_HOST = RuleEntry(Match(False, 0, 0, 0), ALLOW, DEFAULT_POLICY_KEY, 0)
_NO_NETWORK = frozenset[Selection](), NO_ENTRIES
MERGE_CACHE_SIZE = 1024
MergeCache = dict[Hashable, PeerEntries]
"""Entries of peer classes by all their inputs. A cluster-wide rule repeats them in many groups."""


def shared_set_without(excluded: frozenset[Selection]) -> SharedSet:
    """Return the set of the local pods that none of some selectors select."""
    return SharedSet(Identity(FIRST_PEER_SET | hash_selectors(frozenset(each.selector for each in excluded))), excluded)


class Group(BaseGroup):
    """The policy map entries of all subjects with the same :class:`GroupKey`.

    Attributes:
        any_peer: Entries for any peer.
        by_name: Entries of ``toFQDNs``.
    """

    key: GroupKey

    def __init__(self, key: GroupKey, merges: MergeCache | None = None) -> None:
        self._merges = {} if merges is None else merges
        self.key = key
        self._listed = {each for bound in key.specs for each in bound.listed}
        self._has_auth = any(
            rule.authentication is not Authentication.DISABLED for bound in key.specs for rule in bound.spec.rules
        )
        self._rule_entries: dict[Selection, list[RuleEntry]] = {selection: [] for _, selection in self._listed}
        self._named: dict[Selection, list[tuple[Rule, BoundSpec]]] = {}
        self._merged: dict[PeerClass, PeerEntries] = {}
        proxied = {rule.egress for bound in key.specs for rule in bound.spec.rules if rule.layer7}
        self._unmatched = {egress: key.unmatched(egress) for egress in proxied}
        """The action for unmatched requests, for each direction with HTTP or TLS rules."""
        self._has_audit = any(bound.spec.audit and not bound.spec.tier for bound in key.specs)
        self._for_any, fqdns = list(self._expand_all()), list(self._expand_fqdns())
        self._closed = frozenset(egress for egress in (False, True) if self._has_audit and not key.default(egress))
        """The directions with an enforced default deny, if some policy is audited."""
        self._for_external = self._for_any + [each for each in fqdns if each.layer7 or self._has_audit]
        self._ordinary_for_any = self._l4_entries(self._for_any, ())
        self._below = self._merge_l4_entries(self._ordinary_for_any, (), NO_ENTRIES, find_marks(self._for_external, ()))
        self.any_peer = self._below | merge_names(self._for_any)
        if proxied:
            layer7 = merge_layer7(self._for_external, (), self._unmatched, audited=key.audited)
            self.any_peer = self._proxied_defaults() | self.any_peer | layer7
            self.any_peer |= split_catch_all_marks(self._below, proxied)
        self._tiers = self._add_tiers()
        self.by_name = merge_names(fqdns)
        for bound in key.specs:
            for _, scope in bound.presumed:
                self._rule_entries.setdefault(scope, [])
        scopes = (scope for bound in key.specs for _, scope in bound.presumed if not scope.selector.is_remote_only)
        self._known_pods = frozenset(each for each in scopes if ANY_POD not in each.members)
        """The selectors of the known local pods, if denials extend to the unknown ones."""
        self._separated, self._separation = self._index_network(key.network) if key.network else _NO_NETWORK
        self._merge_context = (
            *(key.audited, key.admits_host, key.probes, self._has_audit, self._has_auth, self._closed),
            frozenset(self._for_external) or None,
            self._tiers and self._tiers.context,
            *sorted(self._unmatched.items()),
        )
        """The inputs of a merge that all peers have in common."""
        self._listed.update(self._list_known_pods())
        self._of_every_pod, self.shared_sets = self._find_entries_of_every_pod()
        fixed = {ANY_PEER: self.any_peer, BY_NAME: self.by_name}
        if self.shared_sets:
            fixed[SHARED_SET] = {
                Match(egress, 0, 0, 0): PolicyEntry(deny=False, precedence=0, cookie=each.number)
                for egress, each in self.shared_sets.items()
            }
        if key.network:
            fixed[NETWORK_MARK.identity] = in_direction(self._separation, egress=False)
        by_ports = bool(self._named or (self._tiers and self._tiers.named))
        super().__init__(Criteria(frozenset(self._rule_entries), by_ports), fixed)
        self._names: tuple[Layout[PeerClass] | None, NameLists] = (None, frozenset())
        self._listeners: tuple[Layout[PeerClass] | None, Listeners] = (None, frozenset())

    @property
    def listeners(self) -> Listeners:
        """The HTTP and TLS rules in its entries."""
        if self._unmatched and self._listeners[0] is not (layout := self.lay_out(self.classes.present)):
            self._listeners = layout, listeners_in((self.any_peer, *layout.sets.values()))
        return self._listeners[1]

    @property
    def names(self) -> NameLists:
        """The lists of name patterns in its entries."""
        layout = self.lay_out(self.classes.present)
        if self._names[0] is not layout:
            self._names = layout, names_in((self.any_peer, self.by_name, *layout.sets.values()))
        return self._names[1]

    def _arrange(self, present: tuple[PeerClass, ...]) -> Layout[PeerClass]:
        return lay_out({each: self._merge_class(each) for each in present}, self._of_every_pod)

    def _expand_all(self) -> Iterator[RuleEntry]:
        """Yield the rule entries for any peer, and index the other entries by selector."""
        for egress in (False, True):
            if egress not in self._unmatched and (default := self.key.default(egress)):
                yield default
        for bound in self.key.specs:
            if not bound.spec.tier:
                yield from self._index_spec(bound)

    def _add_tiers(self) -> TierMerge | None:
        """Index the tiered specs, and apply them to the entries for any peer."""
        if not (specs := [bound for bound in self.key.specs if bound.spec.tier]):
            return None
        for selection in (each for bound in specs for each in bound.peer_selections):
            self._rule_entries.setdefault(selection, [])
        tiers = TierMerge(self.key, specs, self.any_peer, self._for_any)
        self.any_peer = tiers.any_peer
        return tiers

    def _proxied_defaults(self) -> Entries:
        """Return the default entries of the directions with HTTP or TLS rules.

        Unlike a default, a plain allow lifts the restrictions of those rules. These entries are
        therefore not merged with the others, which they would replace. Beside audited policies they
        have the lowest precedence, so that the longer match of an audited denial wins.
        """
        entries: Entries = {}
        for default in filter(None, map(self.key.default, self._unmatched)):
            deny, precedence = default.precedence != ALLOW, AUDITED_DEFAULT if self._has_audit else default.precedence
            entries[default.match] = PolicyEntry(deny, precedence, default.cookie, audit=deny)
        return entries

    def _l4_entries(self, own: Sequence[RuleEntry], any_peer: Sequence[RuleEntry]) -> list[RuleEntry]:
        """Return a peer's rule entries for real protocols."""
        found = [each for each in own if not (each.names or each.layer7)]
        if self._unmatched and self._has_auth:
            found += authenticate_plain_allows(own, any_peer)
        return found

    def _merge_l4_entries(
        self, own: Sequence[RuleEntry], any_peer: Sequence[RuleEntry], below: Entries, marks: Iterable[RuleEntry]
    ) -> Entries:
        if not self._has_audit:
            return merge_rule_entries(own, below, audited=self.key.audited) if own else {}
        # Where an audited denial meets no plain allow, it is only a mark, so that the flow keeps
        # its HTTP and TLS restrictions.
        found = [
            each._replace(precedence=AUDITED_DEFAULT)
            for each in own
            if each.precedence == AUDITED_DENY
            and self._unmatched.get(each.match.egress) in (Unmatched.ALLOW, Unmatched.AUDIT)
        ]
        found += (each for each in marks if each.match.egress in self._closed)
        found += limit_audited_denials(own, any_peer, has_auth=self._has_auth)
        return enforce_default_deny(merge_rule_entries(found, below, audited=self.key.audited), self._closed)

    def _expand_fqdns(self) -> Iterator[RuleEntry]:
        for bound in self.key.specs:
            for rule in bound.spec.rules:
                if rule.fqdns and not rule.action:
                    yield from expand_rule(rule, bound.policy, bound.cookie, lookup_in(NO_PORTS))

    def _index_spec(self, bound: BoundSpec) -> list[RuleEntry]:
        """Index a spec's rule entries by selector, and return those for any peer."""
        for_any: list[RuleEntry] = []
        for (rule, selections), numbered in zip(bound.peers, bound.rule_entries, strict=True):
            entries, by_peer = numbered or (), numbered is None and rule.egress and selections is not None
            if numbered is None and not by_peer:
                own = lookup_in(self.key.own_ports)
                entries = tuple(expand_rule(rule, bound.policy, bound.cookie, own, audit=bound.spec.audit))
            if selections is None:
                for_any += entries
            for selection in selections or ():
                self._rule_entries.setdefault(selection, []).extend(entries)
                if by_peer:
                    self._named.setdefault(selection, []).append((rule, bound))
        return for_any

    def _index_network(self, network: BoundSpec) -> tuple[frozenset[Selection], Entries]:
        """Index the isolation of networks. Return its peer selectors, and those peers' entries."""
        self._index_spec(network)
        entries = {Match(egress, 0, 0, 0): PolicyEntry(True, DENY, network.cookie) for egress in (False, True)}
        return frozenset(each for _, selections in network.peers for each in selections or ()), entries

    def _list_known_pods(self) -> Iterator[tuple[bool, Selection]]:
        """List the known pods in the directions in which unknown pods are treated differently.

        A node takes a pod for unknown unless it has subscribed to that pod's addresses.
        """
        if not self._known_pods:
            return
        unknown, known = (
            self._merge_entries(PeerClass(self._select_every_pod() | each, NO_PORTS, is_pod=True))
            for each in (NO_SELECTIONS, self._known_pods)
        )
        for egress in (False, True):
            if in_direction(unknown, egress=egress) != in_direction(known, egress=egress):
                yield from ((egress, each) for each in self._known_pods)

    def _find_entries_of_every_pod(self) -> tuple[Entries, dict[bool, SharedSet]]:
        """Return the entries for every local pod, and the shared sets to which they are limited."""
        every_pod = self._select_every_pod()
        if not every_pod:
            return NO_ENTRIES, {}
        pods = PeerClass(every_pod, NO_PORTS, is_pod=True)
        entries, shared = self._merge_every_pod(pods), {}
        for egress in {match.egress for match in entries}:
            if self._tiers and self._tiers.restricts(pods, entries, egress=egress):
                continue  # a new identity, which is in no set yet, must not escape these entries
            denied = frozenset(self.find_denied(egress=egress))
            # A set's members must depend on labels alone, not on port names or addresses. Otherwise
            # a running pod could leave the set before a node has that pod's own entries.
            if denied & every_pod or any(each.selector.is_by_address for each in denied):
                entries = in_direction(entries, egress=not egress)
            elif denied and not any((egress, each) in self._listed for each in self._known_pods):
                shared[egress] = shared_set_without(denied)
        return entries, shared

    def _merge_every_pod(self, peers: PeerClass) -> Entries:
        inputs = self._merge_context, self._rules_of(peers)
        return (self._merges.get(inputs) or self._cache_merge(inputs, PeerEntries((), self._merge_entries(peers)))).rows

    def _rules_of(self, peers: PeerClass) -> Hashable:
        ordinary = frozenset(self._rule_entries_of(peers))
        return (ordinary, frozenset(self._tiers.steps_for(peers))) if self._tiers else ordinary

    def _cache_merge(self, inputs: Hashable, merged: PeerEntries) -> PeerEntries:
        if len(self._merges) >= MERGE_CACHE_SIZE:
            self._merges.clear()
        self._merges[inputs] = merged
        return merged

    def _select_every_pod(self) -> frozenset[Selection]:
        return frozenset(each for each in self._rule_entries if ANY_POD in each.members)

    def find_denied(self, *, egress: bool) -> Iterator[Selection]:
        """Yield the selectors whose local pods may get less access than the other pods."""
        every_pod = self._select_every_pod()
        for selection, entries in self._rule_entries.items():
            if not selection.may_select_our_pods:
                continue
            limits = [
                each for each in entries if each.match.egress is egress and each.precedence in (DENY, AUTH, AUTH_FAILS)
            ]
            if limits and excludes_pods(selection.selector):  # 'cluster' names 'ingress' and all pods
                limits = [each for each in limits if not any(each in self._rule_entries[pods] for pods in every_pod)]
            by_number = selection not in every_pod and bool(limits)
            named = self._named.get(selection, ()) if egress else ()
            by_name = any(rule.deny or rule.requires_authentication for rule, _ in named)
            if by_number or by_name:
                yield selection
        for bound in self._tiers.specs if self._tiers else ():
            yield from (each for direction, each in bound.tier_limits if direction is egress)

    def has_rows(self, peers: PeerClass) -> bool:
        """Return True if each peer of a class needs entries of its own."""
        return bool(self._merge_class(peers).parts)

    def _merge_class(self, peers: PeerClass) -> PeerEntries:
        if (known := self._merged.get(peers)) is not None:
            return known
        listed = {egress for egress, selection in self._listed if selection in peers.selections}
        excluded = [
            egress for egress, each in self.shared_sets.items() if peers.is_pod and each.excluded & peers.selections
        ]
        fallback = self._fallback_of(peers)
        inputs = (
            self._merge_context,
            (peers.is_host, peers.is_pod, peers.remoteness),
            (self._rules_of(peers), frozenset(fallback.items()), frozenset(listed), frozenset(excluded)),
        )
        if (known := self._merges.get(inputs)) is None:
            entries = self._merge_entries(peers)
            # A pod outside the shared set needs its own entries, even if they equal every pod's.
            listed.update(
                each for each in excluded if in_direction(entries, egress=each) == in_direction(fallback, egress=each)
            )
            known = self._cache_merge(inputs, split_by_direction(entries, fallback, peers.remoteness, listed=listed))
        self._merged[peers] = known
        return known

    def _fallback_of(self, peers: PeerClass) -> Entries:
        """Return the entries that apply to a peer of this class if it has no entries of its own."""
        if peers.remoteness != REMOTE_POD:
            return self._of_every_pod if peers.is_pod else NO_ENTRIES
        of_their_cluster = frozenset(each for each in peers.selections if tests_only_cluster(each.selector))
        return self._merge_entries(PeerClass(of_their_cluster, frozenset(), remoteness=UNKNOWN_PODS))

    def _merge_entries(self, peers: PeerClass) -> Entries:
        if not self._separated.isdisjoint(peers.selections):  # a merge could prefer an audited denial
            return self._separation
        expanded = self._rule_entries_of(peers)
        any_peer = self._for_any if peers.is_pod or peers.remoteness or peers.is_host else self._for_external
        own, marks = self._l4_entries(expanded, self._for_any), find_marks(expanded, any_peer)
        entries = self._merge_l4_entries(own, self._ordinary_for_any, self._below, marks)
        entries |= merge_names(expanded)
        if self._unmatched:
            is_admitted = peers.is_host and self.key.admits_host  # its ingress is never proxied
            proxied = [each for each in expanded if each.match.egress] if is_admitted else expanded
            entries |= merge_layer7(proxied, any_peer, self._unmatched, audited=self.key.audited)
        if self._tiers:
            entries = self._tiers.merge(peers, entries, expanded)
        return admit_probes(entries, self.key.probes) if peers.is_host else entries

    def _rule_entries_of(self, peers: PeerClass) -> list[RuleEntry]:
        found = self._selected_entries_of(peers)
        is_unknown_here = peers.is_pod and self._known_pods and self._known_pods.isdisjoint(peers.selections)
        if peers.remoteness == UNKNOWN_PODS or is_unknown_here:
            found += self._presumed_denials_of(peers)
        return found

    def _presumed_denials_of(self, peers: PeerClass) -> Iterator[RuleEntry]:
        key = self.key
        denials = (
            entry
            for bound in key.specs
            for rule, scope in bound.presumed
            if scope in peers.selections
            for entry in expand_rule(rule, bound.policy, bound.cookie, lookup_in(key.own_ports), audit=bound.spec.audit)
        )
        directions = (False, key.open_ingress), (True, key.open_egress)
        defaults = (
            RuleEntry(Match(egress, 0, 0, 0), ALLOW, DEFAULT_POLICY_KEY, 0) for egress, is_open in directions if is_open
        )
        accepts = self._tiers.baseline_accepts(peers) if self._tiers else ()
        return limit_to_allowed(denials, (*self._selected_entries_of(peers), *self._for_any, *defaults, *accepts))

    def _selected_entries_of(self, peers: PeerClass) -> list[RuleEntry]:
        found = [_ADMIT_HOST] if peers.is_host and self.key.admits_host else []
        for selection in peers.selections:
            found += self._rule_entries[selection]
            for rule, bound in self._named.get(selection, ()):
                found += expand_rule(rule, bound.policy, bound.cookie, lookup_in(peers.ports), audit=bound.spec.audit)
        return found
