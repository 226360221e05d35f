"""Follows a flow through the Admin and Baseline tiers of ClusterNetworkPolicies."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from cilia.contracts.explanations import RulePath, TierStep
from cilia.model.policy.engine.rules import Action, Authentication, Rule, Spec, Tier
from cilia.model.policy.engine.selectors import Peer
from cilia.model.policy.engine.tiers import (
    Step,
    can_lift_egress_denial,
    matches_flow,
    ordered_rules,
    protecting_step,
    steps_of,
    walk_tier,
)
from cilia.model.policy.explain.packet import Packet

TieredRules = tuple[tuple[Step, Rule], ...]
MIDDLE_TIER: Final = "NetworkPolicy"


def tiered_rules(specs: Sequence[tuple[str, Spec]]) -> TieredRules:
    """Return the rules that have a place in a tier. Each spec comes with its policy's key."""
    found = [each for key, spec in specs if spec.tier for each in steps_of(key, spec, ordered_rules(spec))]
    if any(can_lift_egress_denial(spec) for _, spec in specs):
        for key, spec in specs:
            found += ((step, rule) for rule in spec.rules if (step := protecting_step(key, spec, rule)))
    return tuple(found)


def matching_steps(
    rules: TieredRules, subject: Peer, peer: Peer, packet: Packet, *, egress: bool, ip_version: int
) -> list[Step]:
    """Return the rules for a flow's direction, peer and port, whatever their names are."""
    return [
        step
        for step, rule in rules
        if rule.egress == egress
        and rule.ip_version in (0, ip_version)
        and matches_flow(rule, subject, peer, protocol=packet.protocol, port=packet.port)
    ]


def path_of(step: Step) -> RulePath:
    """Return the location of a step's rule."""
    return RulePath(step.policy, step.path)


class TierOutcome(NamedTuple):
    """A tier's first rule that matches a flow, and an audited Deny that precedes it."""

    tier: Tier
    first: Step | None = None
    audited: Step | None = None

    @property
    def deciding(self) -> Step | None:
        """The rule that accepts or denies the flow."""
        return self.first if self.first and self.first.action in (Action.ACCEPT, Action.DENY) else None

    def describe(self) -> Iterator[TierStep]:
        """Yield the tier's part of an explanation."""
        for step in filter(None, (self.audited, self.first)):
            action = Action.PASS if step.action is Action.MAY_PASS else step.action
            yield TierStep(self.tier.value, action.value, path_of(step), step.priority, step is self.audited)
        if self.first is None:
            yield TierStep(self.tier.value)


class TierOutcomes(NamedTuple):
    """The outcomes of both tiers. Baseline's counts only if no other policy decides."""

    admin: TierOutcome = TierOutcome(Tier.ADMIN)
    baseline: TierOutcome = TierOutcome(Tier.BASELINE)

    def describe(self, *, reaches_baseline: bool, allowed: bool) -> tuple[TierStep, ...]:
        """Return the path of a flow, up to the tier that decides it."""
        if self.admin.deciding:
            return tuple(self.admin.describe())
        if reaches_baseline:
            return *self.admin.describe(), TierStep(MIDDLE_TIER), *self.baseline.describe()
        return *self.admin.describe(), TierStep(MIDDLE_TIER, (Action.ACCEPT if allowed else Action.DENY).value)


NO_TIERS: Final = TierOutcomes()


def walk_tiers(matching: Sequence[Step], has_name: Callable[[Sequence[str]], bool]) -> TierOutcomes:
    """Return the outcomes of the rules that match a flow's peer and port.

    Args:
        has_name: Tells whether the subject has learnt the peer's address under one of some names.
    """

    def walk(tier: Tier) -> TierOutcome:
        last, by_name, audited = walk_tier(tier, matching)
        named = next((each for each in by_name if has_name(each.names)), None)
        return TierOutcome(tier, named) if named else TierOutcome(tier, last, audited)

    return TierOutcomes(walk(Tier.ADMIN), walk(Tier.BASELINE))


def override_rules(
    admin: Step, matching: Iterable[tuple[RulePath, Rule]], *, egress: bool
) -> list[tuple[RulePath, Rule]]:
    """Return the rules that count when an Admin rule decides. Others can only select a proxy."""
    proxying = ((path, rule) for path, rule in matching if (rule.layer7 or rule.dns) and not rule.deny)
    return [
        (path_of(admin), Rule(egress, admin.action is Action.DENY, None, None)),
        *((path, replace(rule, authentication=Authentication.DISABLED)) for path, rule in proxying),
    ]
