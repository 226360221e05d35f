"""The order in which Envoy tries the rules of a listener.

Rules are ORed, but they can differ in what happens to allowed traffic: which certificate the client
sees, whether TLS is originated, and which headers change. The first matching rule decides that.
"""

from typing import Final

from cilia.contracts.layer7 import HeaderMatch, HeaderMismatch, HttpRule, Layer7, Layer7Rule

MAX_CONDITIONAL_HEADERS: Final = 6
"""Maximum number of ``ADD`` and ``DELETE`` header actions in one HTTP rule. Each doubles the number
of its Envoy routes.
"""


def connection_order(policy: Layer7) -> list[tuple[Layer7Rule, str]]:
    """Return each rule with each of its server names, or with "" if it has none.

    Rules that pass a connection unchanged come first, as a plain allow does. Then the most specific
    name wins, so that the client gets the certificate for that name.
    """

    def rank(candidate: tuple[Layer7Rule, str]) -> tuple[int, ...]:
        rule, pattern = candidate
        intercepts = bool(rule.http or rule.terminating or rule.originating)
        return intercepts, not pattern, "*" in pattern, -len(pattern), not rule.terminating, bool(rule.http)

    return sorted(((rule, name) for rule in policy.rules for name in rule.server_names or ("",)), key=rank)


def request_order(policy: Layer7) -> list[tuple[Layer7Rule, HttpRule]]:
    """Return the HTTP rules. Those that originate TLS or have mismatch actions come first."""

    def rank(candidate: tuple[Layer7Rule, HttpRule]) -> tuple[bool, bool]:
        rule, http = candidate
        return not rule.originating, not any(header.mismatch for header in http.headers)

    readable = (rule for rule in policy.rules if rule.terminating or not rule.server_names)
    return sorted(((rule, http) for rule in readable for http in rule.http or (HttpRule(),)), key=rank)


def expects_tls(rule: Layer7Rule) -> bool:
    """Return True if a rule applies only to clients that start with a TLS handshake."""
    return bool(rule.server_names or rule.terminating)


def allows_tunnel(http: HttpRule) -> bool:
    """Return True if a rule applies to CONNECT, after which Envoy sees no more requests."""
    return http.method == "CONNECT" and not http.path


def header_name(header: HeaderMatch) -> str:
    """Return the name under which Envoy keeps a header."""
    name = header.name.lower()
    return ":authority" if name == "host" else name


def is_conditional(header: HeaderMatch) -> bool:
    """Return True if a header's action must not be applied to a request that matches."""
    return header.mismatch in (HeaderMismatch.ADD, HeaderMismatch.DELETE)
