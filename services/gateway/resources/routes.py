"""Translates the rules of HTTP and gRPC routes into Envoy routes.

Each backend of a rule gets an Envoy route of its own, because Envoy's weighted clusters cannot have
their own path, redirect, mirror or status. Envoy draws one random number for each request, and a
route takes the numbers below its bound that the routes before it left.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from cilia.contracts.gateway_routes import BackendProtocol, Filters, GatewayRoute, Match, MatchType, RouteRule, Upstream
from cilia.contracts.gateways import GatewayListener
from cilia.envoy.xds.messages import Message
from cilia.model.gateway.matching.order import MatchRank, match_rank, namespace_of
from cilia.model.gateway.matching.paths import matched_path
from services.gateway.resources.clusters import Clusters
from services.gateway.resources.denials import Denials, route_guard
from services.gateway.resources.encoding import encode, encode_json
from services.gateway.resources.filters import GRPC_WEB_FILTER, combine, header_fields, path_rewrite, redirect_action
from services.gateway.resources.header_guard import guard_headers
from services.gateway.resources.retries import own_policy

_ROUTE: Final = "envoy.config.route.v3.Route"
_MILLION: Final = 1_000_000
_ENABLED: Final = {"@type": "type.googleapis.com/envoy.config.route.v3.FilterConfig", "config": {}}
_GRPC_WEB: Final = encode_json(_ROUTE, {"typed_per_filter_config": {GRPC_WEB_FILTER["name"]: _ENABLED}})
"""Translates gRPC-Web to gRPC. An HTTP/1.1 backend cannot speak gRPC, so it gets the original."""


class Entry(NamedTuple):
    """The serialised Envoy routes of one match. Entries sort by precedence."""

    rank: MatchRank
    part: str
    position: int
    routes: tuple[bytes, ...]
    matches_all: bool
    namespace: str


class _Share(NamedTuple):
    """The requests whose random number is at least ``low`` and below ``high``."""

    upstream: Upstream | None
    filters: Filters
    low: int = 0
    high: int = _MILLION


def host_condition(**matcher: object) -> bytes:
    """Return bytes that, appended to a route, also require a Host header."""
    return encode(_ROUTE, match={"headers": [{"name": ":authority", "string_match": matcher}]})


def route_entries(
    part: str, route: GatewayRoute, listener: GatewayListener, clusters: Clusters, denials: Denials
) -> Iterator[Entry]:
    """Yield an entry for each match of a route."""
    # gRPC clients must get UNAVAILABLE, which Envoy derives from 503.
    failure = {"status": 503 if route.source.lower().startswith("grpcroute") else 500}
    for rule in route.rules:
        name = f"{route.source}#{rule.index}"  # for the access log
        shares = list(_shares(rule))
        retry = encode_json(_ROUTE, {"route": {"retry_policy": own_policy(rule)}}) if rule.retry else b""
        for position, match in enumerate(rule.matches):
            conditions, routes = _conditions(match), []
            for share in shares:
                bound = {"runtime_fraction": _fraction(share.high)} if share.high < _MILLION else {}
                fields = {"name": name, "match": conditions | bound, **header_fields(share.filters)}
                if share.filters.redirect:
                    action, port = redirect_action(share.filters.redirect, match, listener)
                    if port:
                        with_port = encode(_ROUTE, **fields, redirect=action | {"port_redirect": port})
                        routes.append(with_port + host_condition(contains=":"))
                    routes.append(encode(_ROUTE, **fields, redirect=action))
                elif share.upstream:
                    cluster = {"cluster": clusters.name(share.upstream, bool(rule.retry))}
                    more = retry + (_GRPC_WEB if share.upstream.protocol is BackendProtocol.HTTP2 else b"")
                    copies = (each.upstream for each in share.filters.mirrors if each.per_million)
                    more += route_guard(denials.guarded((share.upstream, *copies)), listener.port)
                    routes.append(
                        encode(_ROUTE, **fields, route=cluster | _forward(rule, match, share, clusters)) + more
                    )
                else:
                    routes.append(encode(_ROUTE, **fields, direct_response=failure))
            guard = guard_headers(match.headers)
            guarded = tuple(each + guard for each in routes)
            yield Entry(match_rank(route, rule, match), part, position, guarded, match == Match(), namespace_of(route))


def _shares(rule: RouteRule) -> Iterator[_Share]:
    total = sum(each.weight for each in rule.backends)
    if rule.problem or rule.filters.redirect or not total:
        yield _Share(None, Filters() if rule.problem else combine(rule.filters, None))
        return
    low = taken = 0
    for backend in rule.backends:
        taken += backend.weight
        high = taken * _MILLION // total
        if high > low:
            yield _Share(backend.upstream, combine(rule.filters, backend.filters), low, high)
        low = high


def _conditions(match: Match) -> Message:
    path = matched_path(match)
    if match.path_type is MatchType.REGEX:
        conditions = _string_matcher(MatchType.REGEX, path)
    elif match.path_type is MatchType.EXACT:
        conditions = {"path": path}
    else:
        conditions = {"path_separated_prefix": path} if path else {"prefix": "/"}
    method = [{"name": ":method", "string_match": {"exact": match.method}}] if match.method else []
    headers = [
        {
            "name": ":authority" if each.name == "host" else each.name,
            "string_match": _string_matcher(each.type, each.value),
        }
        for each in match.headers
    ]
    query = [{"name": each.name, "string_match": _string_matcher(each.type, each.value)} for each in match.query]
    return conditions | {"headers": method + headers, "query_parameters": query}


def _string_matcher(kind: MatchType, value: str) -> Message:
    return {"safe_regex": {"regex": value or "^$"}} if kind is MatchType.REGEX else {"exact": value}


def _forward(rule: RouteRule, match: Match, share: _Share, clusters: Clusters) -> Message:
    # By default a request that timed out is not repeated, so the shorter timeout decides.
    timeouts = rule.timeout_ms, 0 if rule.retry else rule.backend_timeout_ms
    seconds, ms = divmod(min(filter(None, timeouts), default=0), 1000)
    action = path_rewrite(share.filters.path, match) | {"timeout": {"seconds": seconds, "nanos": ms * _MILLION}}
    if share.filters.hostname:
        action |= {"host_rewrite_literal": share.filters.hostname, "append_x_forwarded_host": True}
    action["request_mirror_policies"] = [
        {
            "cluster": clusters.name(mirror.upstream),
            # A mirror compares the random number that also chose the backend.
            "runtime_fraction": _fraction(share.low + (share.high - share.low) * mirror.per_million // _MILLION),
            "disable_shadow_host_suffix_append": True,
        }
        for mirror in share.filters.mirrors
        if mirror.per_million
    ]
    return action


def _fraction(per_million: int) -> Message:
    return {"default_value": {"numerator": per_million, "denominator": "MILLION"}}
