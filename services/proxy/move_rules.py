"""Decides whether a connection can continue under the rules of another listener. No I/O.

Routes can change on an open connection. Its filter chain, which decides about TLS, cannot.
"""

from dataclasses import dataclass
from typing import Self

from cilia.contracts.layer7 import Layer7, Unmatched
from cilia.model.http.matching import Request, match_request
from cilia.model.http.precedence import allows_other_protocols, keeps_termination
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
        is_impossible = not (home.policy.rules and policy.rules and keeps_termination(home.policy, policy))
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
