"""Limits a namespaced policy to the secrets of its own namespace and of shared namespaces.

Otherwise the author of a policy could have Envoy send any secret as a header. A rule that uses any
other secret is rejected when the policy is applied. The policy engine also disables such a rule,
because a stored policy may never have been checked.
"""

from collections.abc import Iterable, Iterator, Set
from dataclasses import replace

from cilia.contracts.layer7 import SecretRef
from cilia.model.policy.engine.rules import Policy, Rule
from cilia.model.policy.engine.unprotected import deny_unprotected


def find_foreign_secret(key: str, rule: Rule, shared: Set[str] | None) -> SecretRef | None:
    """Return a secret that a rule of the policy with this key names, but may not use.

    Args:
        shared: The shared namespaces; None means all.
    """
    if rule.layer7 is None or shared is None or not (own := key.split("/")[1]):
        return None
    foreign = (each for each in rule.layer7.secrets if each.namespace != own and each.namespace not in shared)
    return min(foreign, key=str, default=None)


def without_foreign_secrets(policy: Policy, shared: Set[str] | None) -> Policy:
    """Return a policy in which the rules with foreign secrets allow nothing, and fail closed."""

    def restrict(rules: Iterable[Rule]) -> Iterator[Rule]:
        for rule in rules:
            if rule.layer7 is None or find_foreign_secret(policy.key, rule, shared) is None:
                yield rule
                continue
            yield Rule(rule.egress, False, (), rule.ports, rule.path, layer7=rule.layer7)
            if (rule.requires_authentication or rule.layer7.protects_traffic) and (denial := deny_unprotected(rule)):
                yield denial

    if not policy.has_layer7:
        return policy
    return replace(policy, specs=tuple(replace(spec, rules=tuple(restrict(spec.rules))) for spec in policy.specs))
