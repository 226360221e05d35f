"""Builds the HTTP and TLS rules of a policy that is generated from recorded requests."""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

from msgspec import structs

from cilia.contracts.flows import PolicyVerdict
from cilia.contracts.http_requests import UNKNOWN, RequestSummary
from cilia.contracts.layer7 import HttpRule, Layer7Rule
from cilia.model.http.path_patterns import ANY_REST, ANY_SEGMENT, escape, with_any_ids, with_any_query
from cilia.model.http.paths import normalise_path
from cilia.model.policy.explain.summaries import matches
from cilia.model.policy.observed.flows import ObservedFlow


def is_expressible(request: RequestSummary) -> bool:
    """Return True if a rule can allow a request without a secret."""
    return (request.server_name if request.is_tls else request.method) not in ("", UNKNOWN)


def is_overflow(request: RequestSummary) -> bool:
    """Return True if the rule for a request allows unrecorded names or paths other than IDs."""
    return "*" in request.server_name if request.is_tls else request.path_pattern.endswith((ANY_REST, ANY_SEGMENT))


def plan_requests(flows: Sequence[ObservedFlow]) -> list[ObservedFlow]:
    """Return the flows to generate policies from.

    A connection with requests stays only if one of them is allowed, because it would otherwise get
    a rule for its whole port.
    """
    edges: dict[object, list[ObservedFlow]] = {}
    for flow in flows:
        if flow.has_requests:
            edges.setdefault(flow.edge, []).append(flow)
    return [flow for flow in flows if not flow.has_requests] + [flow for each in edges.values() for flow in _plan(each)]


def _plan(flows: Sequence[ObservedFlow]) -> Iterator[ObservedFlow]:
    """Yield the flows of one source, destination and port."""
    connections = [flow for flow in flows if not flow.request]
    if connections and all(flow.verdict is not PolicyVerdict.ALLOWED for flow in connections):
        yield from connections
        return
    sides = frozenset(side for flow in flows for side in flow.proxied_at)
    allowed = [(flow, flow.request) for flow in flows if flow.request and flow.verdict is PolicyVerdict.ALLOWED]
    others = [(flow, flow.request) for flow in flows if flow.request and flow.verdict is not PolicyVerdict.ALLOWED]
    yield from (flow for flow, _ in others)
    if first := next((flow for flow, request in allowed if is_expressible(request)), None):
        yield from connections or [replace(first, packet=first.packet.connection)]
    distinct = {request for _, request in allowed}
    alike = Counter((request.method, with_any_ids(request.path)) for request in distinct)
    for flow, request in allowed:
        pattern = with_any_ids(request.path)
        has_ids = not request.path_pattern and pattern != escape(request.path) and alike[request.method, pattern] > 1
        if has_ids and not any(each.method == request.method and matches(pattern, each.path) for _, each in others):
            packet = replace(flow.packet, request=structs.replace(request, path_pattern=pattern))
        else:
            packet = flow.packet
        yield replace(flow, packet=packet, proxied_at=sides)


def rules_for(requests: Collection[RequestSummary]) -> Iterator[Layer7Rule]:
    """Yield a rule for the plain requests of a peer and port, and one for its server names."""
    plain = [each for each in requests if not each.is_tls]
    patterns = {(each.path_pattern, each.method) for each in plain if each.path_pattern}
    exact = {
        (escape(normalise_path(each.path)), each.method)
        for each in plain
        if not any(
            method == each.method and matches(pattern, normalise_path(each.path)) for pattern, method in patterns
        )
    }
    http = (
        HttpRule(escape(method), "" if method == "CONNECT" else with_any_query(path))
        for path, method in sorted(patterns | exact)
    )
    if plain:
        yield Layer7Rule(http=tuple(http))
    if names := {each.server_name for each in requests if each.is_tls}:
        yield Layer7Rule(server_names=tuple(sorted(names)))


def describe_limits(flows: Sequence[ObservedFlow]) -> Iterator[str]:
    """Yield what the rules for some planned requests cannot express."""
    requests = [flow.request for flow in flows if flow.request]
    if not requests:
        return
    yield (
        "hosts, headers, queries and secrets are not recorded, so the rules have none; "
        "on ports that were not proxied, all requests are allowed"
    )
    yield "a busy pod's requests are sampled, so apply the policies in audit mode first"
    if any(each.path_pattern and not each.is_tls for each in requests):
        yield "similar URL paths were merged into patterns; review the patterns"
    if path := next((each.path for each in requests if each.path and each.path != normalise_path(each.path)), ""):
        yield (
            f"rules for paths turn {path} into {normalise_path(path)}; "
            "if the server needs it unchanged, remove the paths from that port's rules"
        )
    if any(each.is_tls and each.method for each in requests):
        yield "decrypted requests are allowed only by their server name; add terminatingTLS to limit their paths"
    if mixed := [flow.request for flow in flows if flow.is_mixed]:
        yield f"{mixed[0]} was both allowed and denied, perhaps because of a header; the latest verdict is used"
