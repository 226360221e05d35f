"""Computes the status conditions of an imported Kubernetes object, as a patch. No I/O."""

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from cilia.contracts import announcements, inspection
from cilia.contracts.inspection import PolicyState, Spread
from cilia.contracts.messages import Problem, ProblemCode
from cilia.manifests.documents import describe_enforced_part
from services.kubernetes.imports.inventory import Addresses
from services.kubernetes.imports.objects import Condition, ImportedObject
from services.kubernetes.imports.services import SATISFIED

VALID: Final = "Valid"
ENFORCED: Final = "InForce"
TRUE, FALSE = "True", "False"
MAX_LISTED_NAMES: Final = 3
MAX_MESSAGE_LENGTH: Final = 2048

DesiredConditions = Mapping[str, Condition | None]
"""The desired conditions by type, without generation and time. None removes a condition."""

_REASONS: Final = {ProblemCode.CONFLICT: "Conflict", ProblemCode.EXHAUSTED: "NoRoom"}
_WITHOUT_EFFECT: Final = {
    inspection.Condition.UNREADABLE: ("Unreadable", "this Cilia version cannot read the policy, so it fails closed"),
    inspection.Condition.SHADOW: ("Shadow", "it is a shadow policy: its verdicts are reported but not enforced"),
    inspection.Condition.OFF: ("EnforcementOff", "no policy is enforced, because the enforcement mode is 'never'"),
    inspection.Condition.AUDITED: (
        "Audited",
        "it is in audit mode: traffic that it would deny is reported and allowed",
    ),
}
ACCEPTED: Final = Condition(VALID, TRUE, "Accepted", "accepted")


def refused_condition(problem: Problem) -> Condition:
    """Return the condition of an object that is refused."""
    return Condition(VALID, FALSE, _REASONS.get(problem.code, "Invalid"), problem.message[:MAX_MESSAGE_LENGTH])


def of_derived(derived: Sequence[announcements.Condition]) -> DesiredConditions:
    """Return the conditions that the loadbalancer component has computed for an object."""
    return {
        each.type: Condition(each.type, TRUE if each.status else FALSE, each.reason, each.message[:MAX_MESSAGE_LENGTH])
        for each in derived
    }


def refused_policy_conditions(problem: Problem, *, has_previous: bool, stand_in: str = "") -> DesiredConditions:
    """Return the conditions of a policy that is refused."""
    text = "the last accepted version is still enforced" if has_previous else "no version of this policy is enforced"
    return {
        VALID: refused_condition(problem),
        ENFORCED: Condition(ENFORCED, FALSE, "Refused", stand_in or text),
    }


def describe_substitute(key: str, stored_as: str, left_out: str) -> str:
    """Describe the policy that is stored in place of a refused one; empty if there is none."""
    place = "" if stored_as in ("", key) else f" as {stored_as.rpartition('/')[2]}"
    if left_out:
        return f"a stricter version is stored{place}, in which {left_out}"[:MAX_MESSAGE_LENGTH]
    return place and f"the policy is stored{place}, and applies beside the one that has its name"


def policy_conditions(found: ImportedObject, state: PolicyState, spread: Spread) -> DesiredConditions:
    """Return the conditions of a policy that is stored."""
    partly = Condition(VALID, TRUE, "PartlyEnforced", describe_unenforced(state.unenforced))
    warned = Condition(VALID, TRUE, "Accepted", f"accepted, but {'; '.join(state.warnings)}"[:MAX_MESSAGE_LENGTH])
    accepted = warned if state.warnings else ACCEPTED
    return {VALID: partly if state.unenforced else accepted, ENFORCED: _enforced_condition(found, state, spread)}


def describe_unenforced(paths: Sequence[str]) -> str:
    """Describe the effect of the rules that have fields that Cilia does not enforce."""
    listed = [f"{path} is not enforced, so {describe_enforced_part(path)}" for path in paths[:MAX_LISTED_NAMES]]
    others = [f"{len(paths) - MAX_LISTED_NAMES} more fields are not enforced"] if len(paths) > MAX_LISTED_NAMES else []
    return "; ".join(listed + others)[:MAX_MESSAGE_LENGTH]


def _enforced_condition(found: ImportedObject, state: PolicyState, spread: Spread) -> Condition:
    for condition, (reason, message) in _WITHOUT_EFFECT.items():
        if condition in state.conditions:
            return Condition(ENFORCED, FALSE, reason, message)
    text = f"enforced on {spread.nodes - spread.late} of {spread.nodes} nodes"
    if spread.host_state:
        text = f"{text}; {spread.host_problem}" if spread.nodes else spread.host_problem
        return Condition(ENFORCED, FALSE, spread.host_state, text[:MAX_MESSAGE_LENGTH])
    if not spread.late:
        return Condition(ENFORCED, TRUE, "Realised", text if spread.nodes else f"{text}: it selects no pod")
    previous = found.status.condition(ENFORCED)
    if previous and (previous.status, previous.observed_generation) == (TRUE, found.metadata.generation):
        return previous  # a restarted policy replica has not received the earlier acknowledgements
    return Condition(ENFORCED, FALSE, "Pending", f"{text}; waiting for {', '.join(state.stragglers)}")


def patch_conditions(found: ImportedObject, wanted: DesiredConditions, now: str) -> dict[str, object]:
    """Return the status patch that sets the desired conditions; empty if nothing changes.

    Other conditions are kept. ``lastTransitionTime`` changes only with a condition's status.
    """
    conditions = {each.type: each for each in found.status.conditions}
    for kind, new in wanted.items():
        old = conditions.get(kind)
        if new is None:
            conditions.pop(kind, None)
        else:
            since = old.last_transition_time if old and old.status == new.status else ""
            conditions[kind] = replace(
                new, observed_generation=found.metadata.generation, last_transition_time=since or now
            )
    is_same = tuple(conditions.values()) == found.status.conditions
    return {} if is_same else {"conditions": [*conditions.values()]}


def patch_service(found: ImportedObject, held: Addresses, now: str) -> dict[str, object]:
    """Return the patch that writes a Service's addresses from LoadBalancer pools to its status."""
    condition = None
    if held.balancer_ips:
        condition = Condition(SATISFIED, *((FALSE, "Pending") if held.pending else (TRUE, "satisfied")), held.pending)
    patch = patch_conditions(found, {SATISFIED: condition}, now)
    is_managed = held.balancer_ips or found.status.condition(SATISFIED)
    if is_managed and held.balancer_ips != tuple(each.ip for each in found.status.load_balancer.ingress):
        patch["loadBalancer"] = {"ingress": [{"ip": each} for each in held.balancer_ips] or None}
    return patch
