"""Finds what a gateway does with one request or connection, from the parts of its configuration."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from cilia.contracts.gateway_routes import GatewayRoute, Match, MatchType, Pairs, RouteRule
from cilia.contracts.gateways import GatewayListener, GatewayOptions, ListenerProtocol
from cilia.model.gateway.matching.hosts import (
    best_pattern,
    covering_patterns,
    host_rank,
    misdirects_all_hosts,
    normalise_host,
)
from cilia.model.gateway.matching.order import match_rank, namespace_of
from cilia.model.gateway.matching.paths import matched_path, normalise_target, target_problem
from cilia.model.http.limits import compile_expression

Part = GatewayOptions | GatewayListener | GatewayRoute
HTTP_PROTOCOLS: Final = (ListenerProtocol.HTTP, ListenerProtocol.HTTPS)
TLS_PROTOCOLS: Final = (ListenerProtocol.HTTPS, ListenerProtocol.TLS)


@dataclass(frozen=True, slots=True)
class Request:
    """An HTTP request, or a connection of another protocol."""

    port: int
    host: str = ""
    path: str = "/"
    """With the query, as it is sent."""
    method: str = "GET"
    headers: Pairs = ()
    server_name: str | None = None
    """The name in the TLS handshake (SNI); None if it is that of ``host``."""
    is_udp: bool = False


class Outcome(StrEnum):
    """What becomes of a request."""

    ROUTED = "routed"
    CLOSED = "closed"
    BAD_REQUEST = "bad-request"
    NOT_FOUND = "not-found"
    MISDIRECTED = "misdirected"


@dataclass(frozen=True, slots=True)
class Decision:
    """The listener and rule that take a request, or the reason why none does."""

    outcome: Outcome
    reason: str = ""
    listener_name: str = ""
    """Name of the listener's part."""
    listener: GatewayListener | None = None
    route: GatewayRoute | None = None
    rule: RouteRule | None = None
    match: Match | None = None
    path: str = ""
    """The normalised path and query of a routed request."""

    @property
    def status(self) -> int:
        """Return the status of the gateway's own response; 0 for the other outcomes."""
        return {Outcome.BAD_REQUEST: 400, Outcome.NOT_FOUND: 404, Outcome.MISDIRECTED: 421}.get(self.outcome, 0)


def decide(parts: Mapping[str, Part], request: Request) -> Decision:
    """Return what a gateway does with a request, given its parts by name."""
    listeners = {
        part.hostname: (name, part)
        for name, part in parts.items()
        if isinstance(part, GatewayListener)
        and (part.port, part.protocol is ListenerProtocol.UDP) == (request.port, request.is_udp)
    }
    if not listeners:
        return Decision(Outcome.CLOSED, f"no listener has {'UDP' if request.is_udp else 'TCP'} port {request.port}")
    is_tls = any(each.protocol in TLS_PROTOCOLS for _, each in listeners.values())
    host = normalise_host(request.host)
    chosen_by = request.server_name.lower() if is_tls and request.server_name is not None else host
    pattern = best_pattern(chosen_by, listeners)
    if pattern is None:
        reason = f"no listener of port {request.port} has the host name {chosen_by!r}"
        return Decision(Outcome.CLOSED if is_tls else Outcome.NOT_FOUND, reason)
    name, listener = listeners[pattern]
    if listener.is_closed:
        is_plain = listener.protocol is ListenerProtocol.HTTP
        decision = Decision(Outcome.NOT_FOUND if is_plain else Outcome.CLOSED, "the listener is invalid")
    elif listener.protocol not in HTTP_PROTOCOLS:
        unrouted = Decision(Outcome.CLOSED, "no route of the listener takes the connection")
        decision = _best_rule(parts, name, Request(request.port, chosen_by), is_http=False) or unrouted
    elif problem := target_problem(request.path):
        decision = Decision(Outcome.BAD_REQUEST, problem)
    elif (owner := best_pattern(host, listeners)) != pattern:
        outcome = Outcome.MISDIRECTED if owner is not None or misdirects_all_hosts(listeners) else Outcome.NOT_FOUND
        decision = Decision(outcome, f"the host {host!r} does not belong to the listener of the name {chosen_by!r}")
    else:
        unrouted = Decision(Outcome.NOT_FOUND, "no rule of the listener matches the request")
        normalised = replace(request, path=normalise_target(request.path))
        decision = _best_rule(parts, name, normalised, is_http=True) or unrouted
    return replace(decision, listener_name=name, listener=listener)


def _best_rule(parts: Mapping[str, Part], listener: str, request: Request, *, is_http: bool) -> Decision | None:
    host = normalise_host(request.host)
    tenants = _find_tenants(parts, listener, host)
    candidates = [
        ((route.is_fallback, host_rank(pattern), match_rank(route, rule, match), name), route, rule, match)
        for name, route in parts.items()
        if isinstance(route, GatewayRoute) and (not tenants or namespace_of(route) in tenants)
        for pattern in _matching_patterns(route, listener, host, is_http=is_http)
        for rule in route.rules
        for match in (rule.matches if is_http else (Match(),))
        if _matches(match, request)
    ]
    if not candidates:
        return None
    _, route, rule, match = min(candidates, key=lambda each: each[0])
    return Decision(Outcome.ROUTED, route=route, rule=rule, match=match, path=request.path)


def _find_tenants(parts: Mapping[str, Part], listener: str, host: str) -> tuple[str, ...]:
    """Return the only namespaces that may serve a host, as its most specific pattern has them."""
    found: dict[str, tuple[str, ...]] = {}
    for route in (each for each in parts.values() if isinstance(each, GatewayRoute)):
        for pattern in (name for each in route.attachments if each.listener == listener for name in each.hostnames):
            found[pattern] = route.tenants or found.get(pattern, ())
    return found.get(best_pattern(host, found) or "", ())


def _matching_patterns(route: GatewayRoute, listener: str, host: str, *, is_http: bool) -> Iterator[str]:
    covering = list(covering_patterns(host))
    if route.has_one_label_wildcards and is_http:  # Envoy's wildcards for SNI cannot count labels.
        del covering[2:-1]
    for attachment in route.attachments:
        if attachment.listener == listener:
            yield from (each for each in attachment.hostnames or ("",) if each in covering)


def _matches(match: Match, request: Request) -> bool:
    path, _, query = request.path.partition("?")
    parameters = dict(each.partition("=")[::2] for each in reversed(query.split("&")))  # The first value counts.
    return (
        _compare(match.path_type, matched_path(match), path)
        and match.method in ("", request.method)
        and all(_compare(each.type, each.value, _header(request, each.name)) for each in match.headers)
        and all(_compare(each.type, each.value, parameters.get(each.name)) for each in match.query)
    )


def _header(request: Request, name: str) -> str | None:
    if name == "host":
        return request.host
    values = [value for each, value in request.headers if each.lower() == name]
    return ",".join(values) if values else None


def _compare(kind: MatchType, expected: str, value: str | None) -> bool:
    if value is None:
        return False
    if kind is MatchType.REGEX:
        program = compile_expression(expected)
        return bool(program and program.fullmatch(value.encode(errors="replace")))
    return value == expected or (kind is MatchType.PREFIX and value.startswith(expected + "/"))
