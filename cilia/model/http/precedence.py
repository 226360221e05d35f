"""How the rules of a listener combine.

Any rule may allow a request, but none removes another's protection. A connection is terminated,
inspected and encrypted if any rule for its server name asks for that. A request gets the header
actions of all the rules that match it.
"""

from collections.abc import Iterable, Sequence
from itertools import product
from typing import Final

from msgspec.structs import replace

from cilia.contracts.layer7 import HeaderMatch, HeaderMismatch, HttpRule, Layer7, Layer7Rule, TlsContext, Unmatched
from cilia.model.dns.patterns import EVERY_NAME, matches

MAX_CONDITIONAL_HEADERS: Final = 6
"""Maximum number of ``ADD`` and ``DELETE`` header actions in one HTTP rule. Nodes of earlier
releases enforce no more.
"""
HEADER_ACTIONS: Final = (HeaderMismatch.DELETE, HeaderMismatch.REPLACE, HeaderMismatch.ADD)
"""The actions that change a header, in the order in which they apply."""
_PROXY_HEADERS: Final = (
    "x-forwarded-client-cert",
    "x-envoy-internal",
    "x-envoy-external-address",
    "x-envoy-ip-tags",
    "x-envoy-downstream-service-cluster",
    "x-envoy-downstream-service-node",
    "x-envoy-original-url",
    "x-envoy-original-path",
    "x-envoy-original-host",
)


def connection_order(policy: Layer7) -> list[tuple[Layer7Rule, str]]:
    """Return each rule with each of its server names, or with "" if it has none.

    Rules that terminate TLS come first. Then the most specific name wins, so that the client gets
    the certificate for that name. Among equals, the rule with more protection wins.
    """

    def rank(candidate: tuple[Layer7Rule, str]) -> tuple[int, ...]:
        rule, pattern = candidate
        verifies = bool(rule.terminating and rule.terminating.trusted_ca)
        breadth = not pattern, "*" in pattern, -len(pattern)
        return not rule.terminating, *breadth, not verifies, not rule.http, not rule.originating

    return sorted(((rule, name) for rule in policy.rules for name in rule.server_names or ("",)), key=rank)


def protected_forms(policy: Layer7, rule: Layer7Rule) -> list[tuple[Sequence[str], Layer7Rule]]:
    """Return what other rules add to a rule that decrypts connections but has no HTTP rules.

    Each form applies to some server names, or to all if it lists none. The first match counts.
    """
    if rule.http or not rule.terminating:
        return []
    inspecting = (each for each in _overlapping_rules(policy, rule) if each.http and inspects(each, rule.terminating))
    return [
        *((each.server_names, replace(rule, http=(HttpRule(),))) for each in inspecting),
        *(
            (names, replace(rule, originating=each))
            for names, each in originations(policy, rule)
            if each != rule.originating
        ),
    ]


def originations(policy: Layer7, rule: Layer7Rule) -> list[tuple[Sequence[str], TlsContext | None]]:
    """Return the ``originatingTLS`` of the traffic that a rule allows, by server names.

    The first match counts. The last element has no names, and matches every connection.
    """
    if rule.originating:
        return [((), rule.originating)]
    found: dict[Sequence[str], TlsContext | None] = {}
    for other in _overlapping_rules(policy, rule):
        if other.originating:
            found.setdefault(other.server_names, other.originating)
    found.setdefault((), None)
    return sorted(found.items(), key=lambda each: (not each[0], "*" in "".join(each[0])))


def _overlapping_rules(policy: Layer7, rule: Layer7Rule) -> Iterable[Layer7Rule]:
    """Yield the rules with HTTP or origination that may share a server name with a rule."""
    for other in (each for each in policy.rules if each.http or each.originating):
        pairs = product(rule.server_names or ("*",), other.server_names or ("*",))
        if any(may_overlap(one, two) for one, two in pairs):
            yield other


def may_overlap(one: str, two: str) -> bool:
    """Return True unless it is evident that no server name matches both patterns."""
    return ("*" in one and "*" in two) or matches(one, two) or matches(two, one)


def request_order(policy: Layer7) -> list[tuple[Layer7Rule, HttpRule]]:
    """Return the HTTP rules. Those that originate TLS or have mismatch actions come first."""

    def rank(candidate: tuple[Layer7Rule, HttpRule]) -> tuple[bool, bool]:
        rule, http = candidate
        return not rule.originating, not any(header.mismatch for header in http.headers)

    decrypts = any(rule.terminating for rule in policy.rules)
    readable = (
        rule for rule in policy.rules if rule.terminating or not rule.server_names or (decrypts and not rule.http)
    )
    return sorted(((rule, http) for rule in readable for http in rule.http or (HttpRule(),)), key=rank)


def can_allow(rule: Layer7Rule, terminating: TlsContext | None) -> bool:
    """Return True if a rule can allow requests of a connection that is terminated in this way."""
    return rule.terminating == terminating or not (rule.terminating or rule.http)


def inspects(rule: Layer7Rule, terminating: TlsContext | None) -> bool:
    """Return True if a rule's header actions apply to a connection that is terminated in this way.

    Another certificate does not lift them. However, a rule that verifies its clients must not add
    its headers for other clients.
    """
    own = rule.terminating
    return own == terminating or bool(own and terminating and not own.trusted_ca)


def action_key(kind: HeaderMismatch, name: str, value: str) -> str:
    """Return a key for a header action. Of a request's actions with one key, the first applies."""
    return name.lower() if kind is HeaderMismatch.REPLACE and value else f"{kind} {name.lower()} {value}"


def refuses_clear_text(policy: Layer7) -> bool:
    """Return True if clear text that no rule allows must not pass, regardless of ``unmatched``.

    It would avoid the encryption or the client certificate that a rule wants for every connection.
    """
    unnamed = (rule for rule in policy.rules if not rule.server_names)
    return any(rule.terminating and (rule.originating or rule.terminating.trusted_ca) for rule in unnamed)


def untrusted_headers(policy: Layer7) -> tuple[str, ...]:
    """Return the headers that Envoy removes first, because a server would take them for Envoy's.

    Where Envoy never terminates TLS, ``x-forwarded-proto`` belongs to a proxy in front of it.
    """
    decrypts = any(rule.terminating for rule in policy.rules)
    return (*_PROXY_HEADERS, "x-forwarded-proto") if decrypts else _PROXY_HEADERS


def expects_tls(rule: Layer7Rule) -> bool:
    """Return True if a rule applies only to clients that start with a TLS handshake."""
    return bool(rule.server_names or rule.terminating)


def allows_tunnel(http: HttpRule) -> bool:
    """Return True if a rule applies to CONNECT, after which Envoy sees no more requests."""
    return (http.method == "CONNECT" and not http.path) or http == HttpRule()


def allows_every_request(policy: Layer7) -> bool:
    """Return True if no request is denied or audited on a connection that a rule accepts."""
    free = {(rule.terminating, rule.server_names) for rule in policy.rules if not rule.http or HttpRule() in rule.http}
    return policy.unmatched is Unmatched.ALLOW or all(
        (rule.terminating, rule.server_names) in free or (rule.terminating, ()) in free for rule in policy.rules
    )


def allows_other_protocols(policy: Layer7) -> bool:
    """Return True if a client gains nothing by hiding its requests in an upgraded connection."""
    headers = (header for rule in policy.rules for http in rule.http for header in http.headers)
    return allows_every_request(policy) and not any(header.mismatch for header in headers)


def normalises_paths(policy: Layer7) -> bool:
    """Return True if Envoy normalises paths, because a path decides what happens to a request."""
    by_path = [
        http
        for rule in policy.rules
        for http in rule.http
        if not rule.raw_paths and (http.path or ":path" in map(header_name, http.headers))
    ]
    return bool(by_path) and (
        not allows_every_request(policy)
        or any(header.mismatch for http in by_path for header in http.headers)
        or len({rule.originating for rule in policy.rules} - {None}) > 1
    )


def header_name(header: HeaderMatch) -> str:
    """Return the name under which Envoy keeps a header."""
    name = header.name.lower()
    return ":authority" if name == "host" else name


def is_conditional(header: HeaderMatch) -> bool:
    """Return True if a header's action must not be applied to a request that matches."""
    return header.mismatch in (HeaderMismatch.ADD, HeaderMismatch.DELETE)


def keeps_termination(home: Layer7, target: Layer7) -> bool:
    """Return True if ``target`` treats each name that ``home`` decrypts in the same way."""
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
