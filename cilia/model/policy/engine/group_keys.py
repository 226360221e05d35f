"""Derives the defaults of a subject's policy from its specs and the cluster's settings."""

from dataclasses import dataclass

from cilia.contracts.layer7 import Unmatched
from cilia.contracts.shared_rules import Enforcement
from cilia.model.policy.engine.bound_specs import BoundSpec
from cilia.model.policy.engine.mapstate import ALLOW, AUDITED_DEFAULT, Match, RuleEntry
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.peer_classes import NO_PORTS
from cilia.model.policy.engine.probes import probes_among
from cilia.model.policy.engine.selectors import ContainerPort

DEFAULT_POLICY_KEY = "\U0010ffff"
"""Policy key of default entries. It sorts last, so that a real policy's entry wins a tie."""


@dataclass(frozen=True, slots=True)
class GroupKey:
    """Everything that determines a group's entries, apart from the cluster's identities."""

    specs: frozenset[BoundSpec]
    open_ingress: bool
    open_egress: bool
    """The direction has no default deny, except from audited specs."""
    admits_host: bool
    own_ports: frozenset[ContainerPort] = frozenset()
    """Named ports of the subject, where a rule for ingress names ports."""
    audited: bool = False
    """Every denial is let through and reported."""
    probes: frozenset[int] = frozenset()
    """The ports on which no rule denies the subject's own node (:mod:`~.probes`)."""
    network: BoundSpec | None = None
    """The isolation of the subject's Docker networks, which no mode turns off or audits."""

    def default(self, egress: bool) -> RuleEntry | None:
        """Return the entry for flows that no rule matches; None if they are dropped."""
        everything = Match(egress, 0, 0, 0)
        if not (self.open_egress if egress else self.open_ingress):
            return RuleEntry(everything, AUDITED_DEFAULT, DEFAULT_POLICY_KEY, 0) if self.audited else None
        if isolating := [(bound.policy, bound.cookie) for bound in self.specs if bound.spec.isolates(egress)]:
            return RuleEntry(everything, AUDITED_DEFAULT, *min(isolating))
        return RuleEntry(everything, ALLOW, DEFAULT_POLICY_KEY, 0)

    def unmatched(self, egress: bool) -> Unmatched:
        """Return what happens to requests that no HTTP or TLS rule matches."""
        default = self.default(egress)
        if default is None:
            return Unmatched.DENY
        return Unmatched.ALLOW if default.precedence == ALLOW else Unmatched.AUDIT


def build_key(
    specs: frozenset[BoundSpec],
    enforcement: Enforcement,
    ports: frozenset[ContainerPort],
    *,
    network: BoundSpec | None = None,
    is_init: bool = False,
) -> GroupKey:
    """Return the key of a subject with these specs and named ports."""
    mode = Mode(enforcement.mode)
    if mode is Mode.NEVER:
        return GroupKey(frozenset(), open_ingress=True, open_egress=True, admits_host=False, network=network)
    closed = mode is Mode.ALWAYS or is_init
    enforced = [bound.spec for bound in specs if not bound.spec.audit]
    ingress = [rule for bound in specs for rule in bound.spec.rules if not rule.egress]
    return GroupKey(
        specs,
        open_ingress=not closed and not any(spec.isolates_ingress for spec in enforced),
        open_egress=not closed and not any(spec.isolates_egress for spec in enforced),
        admits_host=enforcement.admit_host and (not is_init or bool(ingress)),
        own_ports=ports if ports and any(rule.is_named for rule in ingress) else NO_PORTS,
        audited=enforcement.audit,
        probes=probes_among(ports if enforcement.probes_pass and any(rule.deny for rule in ingress) else ()),
        network=network,
    )
