"""Decides whether a connection can continue under the rules of another listener. No I/O.

Routes can change on an open connection. Its filter chain, which decides about TLS, cannot.
"""

from dataclasses import dataclass
from typing import Self

from cilia.contracts.layer7 import Layer7, Unmatched
from cilia.dns.patterns import EVERY_NAME, matches
from cilia.proxy.matching import Request, match_request
from cilia.proxy.precedence import allows_other_protocols, may_overlap, refuses_clear_text
from services.proxy.permissions import ALLOW_ALL, Permissions
from services.proxy.resources.stream_reports import Stream


@dataclass(frozen=True, slots=True)
class RuleChange:
    """What other rules mean for a connection."""

    home: Permissions
    target: Permissions
    is_impossible: bool
    may_forbid: bool
    """The connection may have traffic that the target does not allow."""
    needs_streams: bool
    """The verdict depends on the connection's open streams."""

    @classmethod
    def of(cls, home: Permissions, target: Permissions, grants: frozenset[str]) -> Self:
        """Compare the grants that a connection may have used with those of its target."""
        lost, policy = grants - target.grants, target.policy
        is_free = home.is_only_http and target.is_only_http and allows_other_protocols(policy)
        may_forbid = (
            bool(lost) and target is not ALLOW_ALL and (not is_free or any(rule.secrets for rule in policy.rules))
        )
        is_impossible = not (home.policy.rules and policy.rules and _keeps_termination(home.policy, policy))
        has_other_chains = not home.is_only_http and _describe_processing(home.policy) != _describe_processing(policy)
        is_impossible |= target.has_lost_ca(lost)
        return cls(home, target, is_impossible, may_forbid, may_forbid or has_other_chains)

    def allows(self, stream: Stream) -> bool:
        """Return True if an open stream may continue."""
        if "/http/" in stream.chain:
            return self.target.allows_http(stream)
        hello = Request(server_name=stream.server_name, tls=bool(stream.server_name or stream.tls_version))
        old, new = (match_request(each.policy, hello, each.secrets) for each in (self.home, self.target))
        if (
            new.is_refused
            or new.is_inspected
            or (old.terminating, old.originating) != (new.terminating, new.originating)
        ):
            return False
        return bool(new.rule) or self.target.policy.unmatched is not Unmatched.DENY


def _describe_processing(policy: Layer7) -> set[object]:
    """Describe the rules that do more with a connection than to forward its bytes."""
    rules = (each for each in policy.rules if each.http or each.terminating or each.originating)
    return {(each.server_names, each.terminating, each.originating, bool(each.http)) for each in rules}


def _keeps_termination(home: Layer7, target: Layer7) -> bool:
    """Return True if the target treats each name that the home decrypts in the same way."""
    old, new = (
        {
            (name, (rule.terminating, rule.originating, bool(rule.server_names and rule.originating)))
            for rule in policy.rules
            if rule.terminating
            for name in rule.server_names or (EVERY_NAME,)
        }
        for policy in (home, target)
    )
    return (
        refuses_clear_text(target) <= refuses_clear_text(home)
        and all(any(tls == other and _covers(wider, name) for wider, other in new) for name, tls in old - new)
        and not any(tls != other and may_overlap(name, known) for name, tls in new - old for known, other in old)
    )


def _covers(pattern: str, name: str) -> bool:
    return pattern == EVERY_NAME or ("*" not in name and matches(pattern, name))
