"""Finds the reasons why a policy is not fully enforced, such as audit mode. No I/O."""

from dataclasses import dataclass

from cilia.contracts.inspection import Condition
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.engine.options import Mode
from cilia.model.policy.engine.rules import Selector
from cilia.model.policy.language.enforcement import Enforcement
from cilia.model.policy.language.hosts import node_selector_paths
from cilia.model.policy.language.left_out import LEFT_OUT, read_annotation
from cilia.model.policy.language.warnings import MAX_WARNINGS, name_warnings
from cilia.model.policy.stored.recovery import load_policy


@dataclass(frozen=True, slots=True)
class Traits:
    """The parts of a policy that determine its state. They are cached, because parsing is slow."""

    row: PolicyObject
    conditions: frozenset[Condition]
    """The conditions that follow from the document alone."""
    subjects: tuple[Selector, ...] | None = None
    """The subject selectors; None for a kind without subjects, such as a CIDR group."""
    unenforced: tuple[str, ...] = ()
    enforcement: Enforcement | None = None
    warnings: tuple[str, ...] = ()
    authenticating: tuple[Selector, ...] = ()
    """The subject selectors of the enforced rules that require authentication."""
    node_selectors: tuple[Selector, ...] = ()


def read_traits(row: PolicyObject, *, has_host_firewall: bool = False) -> Traits:
    """Read a stored policy."""
    parsed = load_policy(row)
    policy, unenforced = parsed.policy, parsed.unenforced
    if not has_host_firewall:
        unenforced = node_selector_paths(policy) + unenforced
    holding = {
        Condition.UNREADABLE: bool(parsed.problem),
        Condition.SHADOW: policy.shadow and parsed.enforcement is None,
        Condition.AUDITED: any(spec.audit for spec in policy.all_specs),
        Condition.PARTIAL: bool(unenforced or read_annotation(row.document, LEFT_OUT)),
    }
    has_subjects = policy.group is None and parsed.enforcement is None
    return Traits(
        row,
        frozenset(condition for condition, holds in holding.items() if holds),
        tuple(spec.subject for spec in policy.specs) if has_subjects else None,
        unenforced,
        parsed.enforcement,
        () if parsed.problem else parsed.warnings[:MAX_WARNINGS] + name_warnings(parsed.document),
        node_selectors=tuple(spec.subject for spec in policy.host_specs),
        authenticating=tuple(
            spec.subject
            for spec in policy.specs
            if not policy.shadow and any(rule.requires_authentication for rule in spec.enforced.rules)
        ),
    )


def find_conditions(traits: Traits, cluster: Enforcement, *, endpoints: int, is_late: bool) -> tuple[Condition, ...]:
    """Return the reasons why a policy is not fully effective, given its number of endpoints."""
    has_subjects = traits.subjects is not None
    decides = has_subjects and Condition.SHADOW not in traits.conditions
    holding = {
        Condition.OFF: decides and cluster.mode is Mode.NEVER,
        Condition.AUDITED: decides and cluster.audit,
        Condition.PENDING: is_late,
        Condition.IDLE: has_subjects and not endpoints,
    }
    return tuple(each for each in Condition if each in traits.conditions or holding.get(each))
