"""Tracks the ``spec`` sections of enforced policies, indexed by the selector of their pods.

Each spec is stored with its resolved selectors. A spec that is applied again unchanged keeps this
state, so the engine need not regroup the pods that it selects.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from itertools import chain

from cilia.model.policy.engine.authentication import select_listed_pods
from cilia.model.policy.engine.mapstate import RuleEntry, expand_rule
from cilia.model.policy.engine.rules import Action, Policy, Rule, Selector, Spec
from cilia.model.policy.engine.selector_index import SelectorIndex
from cilia.model.policy.engine.selectors import ANY_POD, NO_SELECTIONS, Selection, tests_only_cluster
from cilia.model.policy.engine.tiers import Step, ordered_rules, steps_of
from cilia.model.policy.engine.unknown_pods import KNOWN_PODS, presume_denial, presume_local_denial


@dataclass(eq=False)
class BoundSpec:
    """A spec of an enforced policy, with its resolved selectors. Compared by object identity."""

    policy: str
    cookie: int
    spec: Spec
    subject: Selection
    peers: tuple[tuple[Rule, tuple[Selection, ...] | None], ...]
    listed: tuple[tuple[bool, Selection], ...] = ()
    """Pods that need entries of their own for authentication, each with True for egress."""
    presumed: tuple[tuple[Rule, Selection], ...] = ()
    """The denials of unknown pods (:mod:`~.unknown_pods`), each with a selector of all pods of a
    cluster. For the local cluster, the selector of its known pods follows.
    """

    @property
    def selections(self) -> Iterator[Selection]:
        """All selectors that the spec uses."""
        yield self.subject
        yield from self.peer_selections

    @cached_property
    def rule_entries(self) -> tuple[tuple[RuleEntry, ...] | None, ...]:
        """The entries of each rule in ``peers``; None if they depend on named ports."""
        return tuple(
            None
            if rule.is_named
            else tuple(expand_rule(rule, self.policy, self.cookie, lambda _: (), audit=self.spec.audit))
            for rule, _ in self.peers
        )

    @cached_property
    def steps(self) -> tuple[Step, ...]:
        """The step of each rule in ``peers``, if the spec has a tier."""
        return tuple(step for step, _ in steps_of(self.policy, self.spec, (rule for rule, _ in self.peers)))

    @cached_property
    def tier_limits(self) -> frozenset[tuple[bool, Selection]]:
        """The selectors that deny or pass some local pods by label, each with True for egress."""
        return frozenset(
            (rule.egress, each)
            for rule, peers in self.peers
            if rule.action is Action.PASS or (rule.action is Action.DENY and not self.spec.audit)
            for each in peers or ()
            if each.may_select_our_pods and not (each.selector.is_by_address or tests_only_cluster(each.selector))
        )

    @cached_property
    def limited(self) -> frozenset[Selection]:
        """The selectors with which it denies or authenticates local pods."""
        if self.spec.tier:
            return frozenset(each for _, each in self.tier_limits)
        return (
            frozenset(each for _, peers in self._limits() for each in peers if each.may_select_our_pods)
            or NO_SELECTIONS
        )

    @cached_property
    def is_separable(self) -> bool:
        """Whether a layer can hold it: its limits depend on neither port names nor addresses."""
        return self.spec.tier is not None or not any(
            rule.is_named or any(each.selector.is_by_address for each in peers) for rule, peers in self._limits()
        )

    @cached_property
    def directions_for_all_pods(self) -> tuple[bool, ...]:
        """The directions in which a rule selects all local pods; True is egress."""
        return tuple({rule.egress for rule, peers in self.peers for each in peers or () if ANY_POD in each.members})

    def _limits(self) -> Iterator[tuple[Rule, tuple[Selection, ...]]]:
        return ((rule, peers or ()) for rule, peers in self.peers if rule.deny or rule.requires_authentication)

    @property
    def peer_selections(self) -> Iterator[Selection]:
        """All selectors but that of the subjects."""
        for _, peers in self.peers:
            yield from peers or ()
        yield from (selection for _, selection in (*self.listed, *self.presumed))

    @property
    def distinguishing(self) -> set[Selection]:
        """The peer selectors of the rules that do not treat all pods of a cluster alike."""
        return {
            each
            for rule, peers in self.peers
            for each in peers or ()
            if (rule.egress and rule.is_named) or not tests_only_cluster(each.selector)
        }


class BoundSpecs:
    """The enforced specs, indexed by policy and by subject selector.

    A removed spec stays bound until the second :meth:`release`, in case it is added again.
    """

    def __init__(self, index: SelectorIndex) -> None:
        self._index = index
        self._of_policy: dict[str, list[BoundSpec]] = {}
        self._of_subject: defaultdict[Selection, list[BoundSpec]] = defaultdict(list)
        self._of_peer: defaultdict[Selection, set[BoundSpec]] = defaultdict(set)
        self._retiring: dict[str, list[BoundSpec]] = {}
        self._idle: dict[str, list[BoundSpec]] = {}

    def __iter__(self) -> Iterator[str]:
        """Yield the keys of the policies that have an enforced spec."""
        return iter(self._of_policy)

    @property
    def enforced(self) -> set[BoundSpec]:
        """All specs that have not been removed."""
        return set(chain.from_iterable(self._of_policy.values()))

    def is_enforced(self, bound: BoundSpec) -> bool:
        """Return False for a spec that was removed."""
        return bound in self._of_policy.get(bound.policy, ())

    def of_policy(self, key: str) -> tuple[Spec, ...]:
        """Return the specs of a policy."""
        return tuple(bound.spec for bound in self._of_policy.get(key, ()))

    def of_subject(self, selections: Iterable[Selection]) -> frozenset[BoundSpec]:
        """Return the specs that have one of these subject selectors."""
        return frozenset(bound for selection in selections for bound in self._of_subject.get(selection, ()))

    def of_peer(self, selections: Iterable[Selection]) -> set[BoundSpec]:
        """Return the specs that use one of these selectors to distinguish pods from each other."""
        return {bound for selection in selections for bound in self._of_peer.get(selection, ())}

    def put(self, policy: Policy) -> set[BoundSpec]:
        """Add or replace a policy, and return the specs that this adds or removes."""
        outgoing = self._of_policy.pop(policy.key, [])
        added: set[BoundSpec] = set()
        kept: list[BoundSpec] = []
        for spec in () if policy.shadow else policy.specs:
            bound = _pop_spec(outgoing, spec)
            if bound is None:
                bound = _pop_spec(self._idle.get(policy.key, []), spec) or self._bind(policy, spec)
                self._of_subject[bound.subject].append(bound)
                for selection in bound.distinguishing:
                    self._of_peer[selection].add(bound)
                added.add(bound)
            kept.append(bound)
        for bound in outgoing:
            self._retire(bound)
        if kept:
            self._of_policy[policy.key] = kept
        return added.union(outgoing)

    def keep(self) -> None:
        """End a batch like :meth:`release`, but keep all unused specs bound."""
        while self._retiring:
            key, retired = self._retiring.popitem()
            self._idle.setdefault(key, []).extend(retired)

    def release(self) -> None:
        """Unbind the specs that were unused at the previous call and are still unused."""
        for bound in chain.from_iterable(self._idle.values()):
            for selection in bound.selections:
                self._index.release(selection)
        self._idle, self._retiring = self._retiring, {}

    def _bind(self, policy: Policy, spec: Spec) -> BoundSpec:
        use, rules = self._index.use, ordered_rules(spec) if spec.tier else spec.rules
        peers = tuple((rule, None if rule.peers is None else tuple(use(peer) for peer in rule.peers)) for rule in rules)
        listed = tuple((rule.egress, use(pods)) for rule in spec.rules for pods in select_listed_pods(rule))
        presumed = tuple((rule, use(scope)) for rule, scope in _presumed_denials(spec))
        return BoundSpec(policy.key, policy.cookie, spec, use(spec.subject), peers, listed, presumed)

    def _retire(self, bound: BoundSpec) -> None:
        self._of_subject[bound.subject].remove(bound)
        if not self._of_subject[bound.subject]:
            del self._of_subject[bound.subject]
        for selection in bound.distinguishing:
            self._of_peer[selection].remove(bound)
            if not self._of_peer[selection]:
                del self._of_peer[selection]
        self._retiring.setdefault(bound.policy, []).append(bound)


def _presumed_denials(spec: Spec) -> Iterator[tuple[Rule, Selector]]:
    """Yield the items of :attr:`BoundSpec.presumed`. A tier has its denials among its rules."""
    for rule in spec.rules:
        if not spec.tier and (remote := presume_denial(rule)):
            yield from ((remote, scope) for scope in remote.peers or ())
        if spec.denies_unknown_pods and not spec.tier and (local := presume_local_denial(rule)):
            yield from ((local, scope) for scope in (*(local.peers or ()), KNOWN_PODS))
    if spec.denies_unknown_pods and spec.tier:
        yield from ((rule, KNOWN_PODS) for rule in ordered_rules(spec) if rule.peers == (KNOWN_PODS,))


def _pop_spec(bounds: list[BoundSpec], spec: Spec) -> BoundSpec | None:
    found = next((bound for bound in bounds if bound.spec == spec), None)
    if found is not None:
        bounds.remove(found)
    return found
