"""Refuses policies that require authentication while the cluster does not encrypt.

Without encryption, the data plane drops the traffic of such a rule between nodes. Refusing the
policy protects the user from that outage; security does not depend on it.
"""

from collections.abc import Mapping

import msgspec

from cilia.contracts.encryption import Phase, Plan
from cilia.contracts.messages import Problem, ProblemCode
from cilia.runtime.errors import Refused
from services.policy.changes.reading import ParsedPolicies
from services.policy.changes.store import Store


async def check_encryption(store: Store, read: ParsedPolicies, *, is_forced: bool) -> Mapping[str, tuple[str, ...]]:
    """Return warnings, by key, about the policies that need encryption and do not have it.

    Args:
        is_forced: Accept them all. Shadow policies and unchanged policies are always accepted.

    Raises:
        Refused: Another policy needs encryption.
    """
    paths = [
        next((rule.path for spec in policy.specs for rule in spec.rules if rule.requires_authentication), "")
        for policy in read.policies
    ]
    if not any(paths) or await _is_strict(store):
        return {}
    warnings = {}
    for path, policy, row in zip(paths, read.policies, read.rows, strict=True):
        if not path:
            continue
        field, stored = f"{path}.authentication.mode", store.known.get(policy.key)
        text = (
            f"{field}: 'required' drops the rule's flows between nodes, because encryption is not fully on; "
            "run `cilia encrypt enable`"
        )
        if not (is_forced or policy.shadow or (stored is not None and stored.row.document == row.document)):
            reason = f"{policy.key}: {text} first, or store the policy anyway with --allow-unenforced"
            raise Refused(Problem(ProblemCode.INVALID, reason, field, "required"))
        warnings[policy.key] = (text,)
    return warnings


async def _is_strict(store: Store) -> bool:
    """Return True if all nodes drop clear text, and no change will end that."""
    record = await store.etcd.get(store.keys.encryption)
    try:
        plan = Plan() if record is None else msgspec.json.decode(record.value, type=Plan)
    except msgspec.DecodeError:
        return False
    return all(step.phase.includes(Phase.STRICT) for step in (plan.previous, plan.step, plan.target))
