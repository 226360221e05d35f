"""Puts the Admin tier before the merged entries of ordinary policies, and Baseline behind them.

The matches of all rules for a peer cut its ports into cells. Each cell gets the outcome of its
first match, so a Pass never reaches the kernel. See docs/internals/tiers.md.
"""

from collections import defaultdict
from collections.abc import Collection, Hashable, Iterable, Iterator, Sequence
from itertools import chain
from typing import Final

from msgspec.structs import replace

from cilia.abi.enums import TierBits
from cilia.contracts.tables import NO_NAMES, UNKNOWN_PODS, PolicyEntry
from cilia.model.policy.engine.bound_specs import BoundSpec
from cilia.model.policy.engine.group_keys import GroupKey
from cilia.model.policy.engine.mapstate import (
    ALLOW,
    AUDITED_AUTH,
    AUDITED_DEFAULT,
    AUDITED_DENY,
    AUTH,
    AUTH_AUDITED_DENY,
    DENY,
    NEEDS_AUTH,
    Entries,
    Match,
    RuleEntry,
    expand_rule,
    intersect,
    lookup_in,
    with_real_protocol,
)
from cilia.model.policy.engine.names import merge_in_order
from cilia.model.policy.engine.peer_classes import PeerClass
from cilia.model.policy.engine.rules import Action, Rule, Tier
from cilia.model.policy.engine.selectors import ContainerPort, Selection
from cilia.model.policy.engine.tier_entries import (
    FAMILY_PROTOCOL,
    NO_MATCH,
    RESOLVER_MARK,
    Outcome,
    Outcomes,
    decode_entry,
    encode_outcomes,
    join_families,
    nest,
    omit_implied,
)
from cilia.model.policy.engine.tiers import (
    CONTROL_PLANE_POLICY,
    Step,
    TierResult,
    can_lift_egress_denial,
    protecting_step,
    walk_tier,
)

_LEARN_ONLY: Final = PolicyEntry(deny=False, precedence=ALLOW, names=NO_NAMES)
_StepAt = tuple[Match, Step]


class TierMerge:
    """The tiered rules of one group.

    Args:
        any_peer: The merged entries of the ordinary policies for any peer.
        for_any: The rule entries from which they were merged.

    Attributes:
        any_peer: Their replacement.
        context: The inputs of :meth:`merge` that all peers have in common.
    """

    def __init__(
        self, key: GroupKey, specs: Collection[BoundSpec], any_peer: Entries, for_any: Iterable[RuleEntry]
    ) -> None:
        self._key, self.specs = key, specs
        self._cookies = {bound.policy: bound.cookie for bound in specs}
        self._isolating = {
            egress: min(
                ((each.spec.audit, each.policy, each.cookie) for each in key.specs if each.spec.isolates(egress)),
                default=None,
            )
            for egress in (False, True)
        }
        self._has_names = any(bound.spec.has_domain_names for bound in specs)
        self._directions: set[bool] = set()
        self._with_baseline: set[bool] = set()
        self._steps = defaultdict[Selection | None, list[_StepAt]](list)
        self.named = defaultdict[Selection | None, list[tuple[Step, Rule]]](list)
        for bound in specs:
            self._index_spec(bound)
        for bound in key.specs:
            if bound.policy == CONTROL_PLANE_POLICY and any(can_lift_egress_denial(each.spec) for each in specs):
                self._index_protection(bound)
        self._below, kept = self._split(any_peer)
        self._for_any = [each for each in for_any if each.cookie and each.precedence != AUDITED_DEFAULT]
        self._of_any = self._resolve(self._steps[None], {}, (), {})
        self._of_any_internal = {match: each._replace(accepted_names=None) for match, each in self._of_any.items()}
        self.any_peer = kept | encode_outcomes(self._of_any)
        self.context: Hashable = (
            *map(frozenset, (self._steps[None], self._below.items(), self._directions)),
            *(key.open_ingress, key.open_egress),
            *((egress, self._isolating[egress]) for egress in sorted(self._with_baseline)),
        )

    def _index_spec(self, bound: BoundSpec) -> None:
        for step, (rule, selections), numbered in zip(bound.steps, bound.peers, bound.rule_entries, strict=True):
            if step.action is Action.LEARN:
                for server in (selections or ()) if self._has_names else ():
                    self._steps[server].append((RESOLVER_MARK, step))
                continue
            if step.tier is Tier.BASELINE:
                if (isolating := self._isolating[rule.egress]) and not isolating[0]:
                    continue
                self._with_baseline.add(rule.egress)
            self._directions.add(rule.egress)
            steps = [(each.match, step) for each in numbered or ()]
            if numbered is None:
                steps = _expand(step, rule, frozenset() if rule.egress else self._key.own_ports)
            for selection in (None,) if selections is None or rule.fqdns else selections:
                self._steps[selection] += steps
                if numbered is None and rule.egress and selection:
                    self.named[selection].append((step, rule))

    def _index_protection(self, bound: BoundSpec) -> None:
        self._cookies[bound.policy] = bound.cookie
        for rule, selections in bound.peers:
            if step := protecting_step(bound.policy, bound.spec, rule):
                for selection in (None,) if selections is None else selections:
                    self._steps[selection] += _expand(step, rule, frozenset())

    def steps_for(self, peers: PeerClass) -> Iterator[_StepAt]:
        """Yield the rules that select a class of peers, each with one of its matches."""
        for selection in peers.selections:
            if peers.remoteness == UNKNOWN_PODS or not selection.selector.is_remote_only:
                yield from self._steps.get(selection, ())
                for step, rule in self.named.get(selection, ()):
                    yield from _expand(step, rule, peers.ports)

    def baseline_accepts(self, peers: PeerClass) -> Iterator[RuleEntry]:
        """Yield an allow for the traffic of a class of pods that the Baseline tier may accept."""
        for match, step in chain(self._steps[None], self.steps_for(peers)):
            if step.tier is Tier.BASELINE and step.action is Action.ACCEPT and not step.names:
                yield RuleEntry(match, ALLOW, step.policy, 0)

    def merge(self, peers: PeerClass, merged: Entries, rule_entries: Iterable[RuleEntry]) -> Entries:
        """Return a peer's entries, given the merged and unmerged entries of ordinary policies."""
        is_internal = peers.is_pod or peers.is_host or peers.remoteness  # names never apply to it
        common = (each for each in self._steps[None] if not (is_internal and each[1].names))
        any_peer, (own, kept) = self._of_any_internal if is_internal else self._of_any, self._split(merged)
        steps = [*self.steps_for(peers)]
        kept |= {match: _LEARN_ONLY for match, step in steps if step.action is Action.LEARN}
        deciding = (each for each in steps if each[1].action is not Action.LEARN)
        outcomes = self._resolve(chain(common, deciding), own, rule_entries, any_peer)
        return kept | encode_outcomes(outcomes, any_peer)

    def restricts(self, peers: PeerClass, entries: Entries, *, egress: bool) -> bool:
        """Return True if tiered rules may give a class with these entries less than any peer."""
        if all(match.egress is not egress or step.action is Action.ACCEPT for match, step in self.steps_for(peers)):
            return False
        passing = [
            with_real_protocol(match)
            for match, entry in self.any_peer.items()
            if match.egress is egress and _may_pass_pods(match, entry)
        ]
        denied = (match for match, entry in entries.items() if entry.deny and match.protocol != FAMILY_PROTOCOL)
        return any(intersect(match, each) for match in denied for each in passing)

    def _split(self, entries: Entries) -> tuple[Entries, Entries]:
        """Separate the entries that tiers replace from those of DNS, HTTP and other directions."""
        replaced, kept = Entries(), Entries()
        for match, entry in entries.items():
            (kept if entry.names or entry.layer7 or match.egress not in self._directions else replaced)[match] = entry
        return replaced, kept

    def _resolve(
        self, steps: Iterable[_StepAt], own: Entries, rule_entries: Iterable[RuleEntry], any_peer: Outcomes
    ) -> Outcomes:
        tiered, ordinary = defaultdict[Match, list[Step]](list), defaultdict[Match, list[RuleEntry]](list)
        for match, step in steps:
            tiered[match].append(step)
        for each in chain(rule_entries, self._for_any):
            if each.match.egress in self._with_baseline and not each.names:
                ordinary[with_real_protocol(each.match)].append(each)
        cells = nest(chain(tiered, ordinary, own, self._below, any_peer))
        outcomes = {
            match: self._decide_families(
                [step for each in covering for step in tiered.get(each, ())],
                _look_up(own, self._below, covering),
                [entry for each in covering for entry in ordinary.get(each, ())],
                egress=match.egress,
            )
            for match, covering in cells.items()
        }
        return omit_implied(outcomes, cells, any_peer)

    def _decide_families(
        self, steps: Collection[Step], outcome: Outcome, rules: Collection[RuleEntry], *, egress: bool
    ) -> Outcome:
        if not any(each.ip_version for each in steps):
            return self._decide(steps, outcome, rules, egress=egress)
        families = ([each for each in steps if each.ip_version in (0, version)] for version in (4, 6))
        return join_families(*(self._decide(each, outcome, rules, egress=egress) for each in families))

    def _decide(
        self, steps: Collection[Step], outcome: Outcome, rules: Collection[RuleEntry], *, egress: bool
    ) -> Outcome:
        """Return a cell's outcome, given the outcome and the rules of the ordinary policies."""
        if not steps:
            return outcome
        last, by_name, audited = walk_tier(Tier.ADMIN, steps)
        if last and last.action in (Action.ACCEPT, Action.DENY):
            deny = last.action is Action.DENY
            outcome = Outcome(PolicyEntry(deny, DENY, self._cookies[last.policy], deny and self._key.audited))
        elif all(each.layer7 or each.precedence == AUDITED_DENY for each in rules):
            baseline = walk_tier(Tier.BASELINE, steps)
            denial = min(((each.policy, each.cookie) for each in rules if not each.layer7), default=("", 0))
            outcome = self._apply_baseline(baseline, outcome, denial[1], egress=egress)
            if not any(each.precedence == AUTH for each in rules):  # a name would lift that requirement
                by_name += baseline.by_name
        if audited:
            outcome = _with_report(outcome, self._cookies[audited.policy])
        if sources := tuple((each.policy, self._cookies[each.policy], each.names) for each in by_name):
            return outcome._replace(accepted_names=merge_in_order(sources))
        return outcome

    def _apply_baseline(self, found: TierResult, default: Outcome, audited_denial: int, *, egress: bool) -> Outcome:
        """Replace a default. ``audited_denial`` is the cookie of an ordinary policy, or 0."""
        key, last = self._key, found.last
        is_open = key.open_egress if egress else key.open_ingress
        bits = TierBits.BY_RULE | (0 if audited_denial else TierBits.UNMARKED)
        if last and last.action is Action.DENY:
            return Outcome(PolicyEntry(True, AUDITED_DEFAULT, self._cookies[last.policy], key.audited), bits)
        accepting = last if last and last.action is Action.ACCEPT else None
        if found.audited and (is_open or accepting):
            return Outcome(PolicyEntry(True, AUDITED_DEFAULT, self._cookies[found.audited.policy], audit=True), bits)
        if not accepting:
            return default
        outcome = Outcome(PolicyEntry(False, ALLOW, self._cookies[accepting.policy]))
        if isolating := self._isolating[egress]:
            outcome = Outcome(PolicyEntry(True, AUDITED_DEFAULT, isolating[2], audit=True), TierBits.UNMARKED)
        return _with_report(outcome, audited_denial) if audited_denial else outcome


def _expand(step: Step, rule: Rule, ports: frozenset[ContainerPort]) -> list[_StepAt]:
    return [(each.match, step) for each in expand_rule(rule, "", 0, lookup_in(ports))]


def _may_pass_pods(match: Match, entry: PolicyEntry) -> bool:
    if entry.names:  # only a DNS rule
        return bool(match.bits)
    return bool(not entry.deny or entry.audit or entry.layer7 or decode_entry(entry)[0].precedence in NEEDS_AUTH)


def _look_up(own: Entries, any_peer: Entries, covering: Sequence[Match]) -> Outcome:
    """Choose among ordinary entries as the data plane does."""
    exact, wildcard = (next(filter(some.__contains__, covering), None) for some in (own, any_peer))
    if wildcard is None:
        return Outcome(own[exact]) if exact else NO_MATCH
    entry = any_peer[wildcard]
    if exact and (own[exact].precedence, covering.index(wildcard)) >= (entry.precedence, covering.index(exact)):
        return Outcome(own[exact])
    if not entry.deny:  # a default allow may have AUDITED_DEFAULT, which with tier bits always denies
        return Outcome(replace(entry, precedence=ALLOW))
    is_default = entry.precedence == AUDITED_DEFAULT and entry.audit and not wildcard.protocol
    return Outcome(entry, TierBits.UNMARKED if is_default else 0)


def _with_report(outcome: Outcome, cookie: int) -> Outcome:
    """Report the flows that pass as denied by an audited policy, without letting more pass."""
    entry = outcome.entry
    if not entry.deny or entry.precedence == AUDITED_AUTH:
        return Outcome(PolicyEntry(True, AUDITED_DENY, cookie, audit=True))
    if entry.precedence == AUTH:
        return Outcome(replace(entry, precedence=AUTH_AUDITED_DENY, cookie=cookie))
    if outcome.bits & TierBits.BY_RULE:
        return Outcome(entry, TierBits.BY_RULE)
    return Outcome(replace(entry, cookie=cookie)) if entry.precedence == AUDITED_DEFAULT else outcome
