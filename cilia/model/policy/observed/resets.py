"""Predicts whether a policy change resets the open connections of a flow that stays allowed.

An open connection cannot enter a proxy (bpf/lib/policy/proxied.h), and Envoy cannot change how it
treats a connection's TLS (services/proxy/move_rules.py).
"""

from functools import lru_cache

from cilia.contracts.layer7 import Layer7
from cilia.model.http.matching import Request, match_request
from cilia.model.http.precedence import keeps_termination
from cilia.model.policy.explain.clauses import ProxyRules
from cilia.model.policy.explain.side_verdict import Evaluation, SideVerdict


def find_envoy_reset(before: Evaluation, after: Evaluation) -> str:
    """Return why HTTP or TLS rules end a flow's open connections; empty if they do not."""
    for direction, old, new in zip(("egress", "ingress"), before, after, strict=True):
        if new.proxied and not old.proxied:
            return f"first HTTP or TLS rule for {direction}"
        if _changes_processing(old, new):
            return f"TLS handling changes for {direction}"
    return ""


def _changes_processing(old: SideVerdict, new: SideVerdict) -> bool:
    return old.proxied != new.proxied and _differ(old.proxied, new.proxied, old.denies_unmatched)


@lru_cache(maxsize=256)
def _differ(before: ProxyRules, after: ProxyRules, denies_unmatched: bool) -> bool:
    """Return True if Envoy has accepted some kind of connection that it must treat differently."""
    policies = [Layer7(tuple(rule for _, rule in rules)) for rules in (before, after)]
    if not keeps_termination(*policies):
        return True
    names = {name.replace("*", "_") for each in policies for rule in each.rules for name in rule.server_names}
    for hello in (Request(tls=False), *(Request(server_name=name, tls=True) for name in ("", *names))):
        old, new = (match_request(each, hello) for each in policies)
        if old.is_refused or (denies_unmatched and not old.rule and not old.is_inspected):
            continue
        if (old.terminating, old.originating) != (new.terminating, new.originating):
            return True
        if new.is_inspected and not old.is_inspected:
            return True
    return False
