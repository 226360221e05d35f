"""Applies the setting ``http_normalize_path`` to the rules, so that nodes and ``explain`` agree."""

from dataclasses import replace

from msgspec import structs

from cilia.model.policy.engine.rules import Policy, Rule


def with_raw_paths(policy: Policy) -> Policy:
    """Return a policy whose HTTP rules match paths as the client sent them."""

    def mark(rule: Rule) -> Rule:
        return replace(rule, layer7=structs.replace(rule.layer7, raw_paths=True)) if rule.layer7 else rule

    return replace(policy, specs=tuple(replace(spec, rules=tuple(map(mark, spec.rules))) for spec in policy.specs))
