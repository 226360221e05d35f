"""Parses a rule's ``authentication`` (docs/guides/authentication.md)."""

from dataclasses import replace

from cilia.manifests.documents import Mapping
from cilia.model.policy.engine.rules import Authentication, Rule


def read_authentication(body: Mapping, rule: Rule, *, has_names: bool) -> Rule:
    """Return the rule with its mode. ``test-always-fail`` makes it a deny rule.

    Args:
        has_names: The rule has ``toFQDNs`` or a DNS rule.
    """
    at = body.get("authentication")
    if at is None:
        return rule
    mode = Authentication(at.mapping().only("mode").require("mode").one_of([each.value for each in Authentication]))
    if has_names and mode is not Authentication.DISABLED:
        at.mark_unenforced("cannot be enforced together with toFQDNs or a DNS rule")
    return replace(rule, authentication=mode, deny=mode is Authentication.ALWAYS_FAIL)
