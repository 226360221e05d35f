"""The verdicts on the two sides of a flow, and how HTTP rules and tiers refine them."""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import NamedTuple

from cilia.contracts.explanations import RulePath, TierStep, VerdictReason
from cilia.model.policy.engine.rules import Action
from cilia.model.policy.explain.clauses import ProxyRules
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.explain.requests import RequestVerdict, evaluate_request
from cilia.model.policy.explain.tiers import (
    TierOutcomes,
    path_of,
)


@dataclass(frozen=True, slots=True)
class SideVerdict:
    """Verdict of one party's policies; fields as in :class:`cilia.contracts.explanations.Side`."""

    allowed: bool
    because: VerdictReason
    rules: tuple[RulePath, ...] = ()
    isolated_by: tuple[str, ...] = ()
    audited: bool = False
    """The flow is denied, but audit mode forwards it."""
    proxied: ProxyRules = ()
    denies_unmatched: bool = False
    """Envoy denies the requests that ``proxied`` does not allow."""
    request: RequestVerdict | None = None
    """The result of ``proxied`` for the packet's request."""
    assumption: str = ""
    """A claim that cannot be checked, without which the request is denied."""
    bypassed: tuple[RulePath, ...] = ()
    """HTTP and TLS rules that match, but do not apply because the whole connection is allowed."""
    lifted_by: tuple[RulePath, ...] = ()
    """Rules without HTTP or TLS fields that allow the requests which ``proxied`` does not."""
    tiers: tuple[TierStep, ...] = ()
    reaches_baseline: bool = False
    """No rule of a policy without a tier matches, and no such policy isolates the subject."""

    @property
    def passed_by(self) -> tuple[RulePath, ...]:
        """The Pass rules that took the flow to a later tier."""
        return tuple(each.path for each in self.tiers if each.path and each.action == Action.PASS)

    def forwarded(self, packet: Packet) -> Packet:
        """Return a packet as it leaves this side."""
        return replace(packet, request=self.request.forwarded) if self.request else packet


class Evaluation(NamedTuple):
    """The egress and ingress verdicts of a flow. Ingress does not count if egress denies."""

    egress: SideVerdict
    ingress: SideVerdict

    @property
    def allowed(self) -> bool:
        """Whether the flow passes."""
        return self.egress.allowed and self.ingress.allowed

    @property
    def is_assumed(self) -> bool:
        """Whether the flow is allowed only under an assumption."""
        return self.allowed and bool(self.egress.assumption or self.ingress.assumption)

    @property
    def deciding(self) -> tuple[SideVerdict, ...]:
        """The sides that the data plane evaluates: egress, and ingress unless egress denies."""
        return (self.egress, self.ingress) if self.egress.allowed else (self.egress,)


def evaluate_proxied(rules: ProxyRules, packet: Packet, default: SideVerdict, *, is_open: bool = False) -> SideVerdict:
    """Return the verdict on a proxied connection, or on its request."""
    if packet.request is None:
        return SideVerdict(True, VerdictReason.RULE, distinct_paths(path for path, _ in rules), proxied=rules)
    found = evaluate_request(rules, packet.request, is_open=is_open)
    verdict = SideVerdict(False, VerdictReason.REFUSED) if found.is_refused else default
    if found.clauses:
        paths = distinct_paths(each.path for each in found.clauses)
        verdict = SideVerdict(True, VerdictReason.RULE, paths, assumption="" if default.allowed else found.assumption)
    return replace(verdict, proxied=rules, request=found)


def with_baseline(default: SideVerdict, tiers: TierOutcomes, *, is_proxied: bool) -> SideVerdict:
    """Let the Baseline tier replace a default. It denies nothing that an HTTP rule has taken."""
    step = tiers.baseline.deciding
    if not (step and default.reaches_baseline) or (is_proxied and step.action is Action.DENY):
        return default
    return replace(default, allowed=step.action is Action.ACCEPT, because=VerdictReason.RULE, rules=(path_of(step),))


def with_path(verdict: SideVerdict, tiers: TierOutcomes) -> SideVerdict:
    """Add the path through the tiers to a verdict, and report an audited Deny on that path."""
    path = tiers.describe(reaches_baseline=verdict.reaches_baseline, allowed=verdict.allowed and not verdict.audited)
    if verdict.allowed and (audited := [each.path for each in path if each.path and each.is_audited]):
        return replace(
            verdict, because=VerdictReason.RULE, rules=(audited[0],), isolated_by=(), audited=True, tiers=path
        )
    admin = tiers.admin.deciding
    return replace(verdict, rules=(path_of(admin),) if admin and verdict.rules else verdict.rules, tiers=path)


def distinct_paths(paths: Iterable[RulePath]) -> tuple[RulePath, ...]:
    """Return the locations of some rules, each once."""
    return tuple(dict.fromkeys(paths))
