"""Parses the five kinds of route."""

import re
from typing import Final

from msgspec.structs import replace

from cilia.contracts.gateway_routes import Match, MatchType, Retry, RouteRule
from cilia.manifests.documents import Field, Mapping, read_each
from cilia.manifests.formats import Format
from cilia.manifests.objects import write_json
from cilia.model.balancing.fields import limit, read_subdomain
from cilia.model.gateway import objects
from cilia.model.gateway.objects import GROUP, Backend, GrpcRoute, HttpRoute, Reference, Route, Rule, TlsRoute
from cilia.model.gateway.parsing import fields
from cilia.model.gateway.parsing.fields import read_list, read_milliseconds
from cilia.model.gateway.parsing.filters import read_filters
from cilia.model.gateway.parsing.matches import read_grpc_match, read_http_match
from cilia.model.gateway.parsing.stages import attempt, describe_ignored, is_admitted, staged

MAX_MATCHES: Final = 128
"""Maximum number of matches in one route."""


def _read_parents(body: Mapping, route: Route) -> Route:
    def read(at: Field) -> tuple[Reference, str]:
        found = fields.fill_reference(at.mapping(), Reference(GROUP, "Gateway", route.namespace))
        given = {key: item.value for key, item in at.mapping()}
        return found, write_json({"group": found.group, "kind": found.kind} | given)

    return replace(route, parents=body.inner("spec").each("parentRefs", read))


def _read_common(body: Mapping, *more: str) -> Mapping:
    spec = fields.read_spec(body, "parentRefs", "rules", "useDefaultGateways", *more)
    known = ("namespace", "sectionName", "port")
    parents = read_list(
        spec, "parentRefs", lambda at: fields.read_reference(at, Reference(GROUP, "Gateway"), *known), 32
    )
    fields.refuse_overlaps(spec, "parentRefs", parents)
    return spec


def _read_requests(body: Mapping, route: Route) -> Route:
    spec = _read_common(body, "hostnames")
    limit(spec, "rules", 16)
    listed = spec.listed("rules")
    rules = tuple(read_each(enumerate(listed), lambda each: _read_rule(each[1].mapping(), each[0], route)))
    if (count := sum(len(each.row.matches) for each in rules)) > MAX_MATCHES:
        spec.require("rules").refuse(f"has {count} matches; at most {MAX_MATCHES} are allowed")
    if isinstance(route, HttpRoute) and not rules:
        if "rules" in spec:
            spec.require("rules").refuse("must not be empty")
        rules = (Rule(RouteRule(0)),)
    ignored = (text for at in listed for text in describe_ignored(at.mapping(), "sessionPersistence"))
    warnings = (*describe_ignored(spec, "useDefaultGateways"), *ignored)
    return replace(
        route, hostnames=read_list(spec, "hostnames", fields.read_hostname, 16), rules=rules, warnings=warnings
    )


def _read_rule(body: Mapping, index: int, route: Route) -> Rule:
    """Read a rule. An unusable rule keeps its usable matches, so that no other rule gets them."""
    read = read_http_match if isinstance(route, HttpRoute) else read_grpc_match

    def read_match(at: Field) -> tuple[Match | None, str]:
        return attempt(at, lambda: read(at), None)

    tried = read_list(body, "matches", read_match, 64)
    matches = tuple(match for match, _ in tried if match) if tried else (Match(),)
    row = RouteRule(index, matches, name=body.read("name", read_subdomain, ""))
    rule, problem = attempt(body.at, lambda: _read_actions(body, row, route), Rule(row))
    problem = next((text for _, text in tried if text), problem)
    return Rule(replace(row, problem=problem)) if problem else rule


def _read_actions(body: Mapping, row: RouteRule, route: Route) -> Rule:
    more = ("timeouts", "retry") if isinstance(route, HttpRoute) else ()
    body.only("name", "matches", "filters", "backendRefs", "sessionPersistence", *more)
    backends = read_list(body, "backendRefs", lambda at: _read_backend(at, route, "filters"), 16)
    timeouts = body.inner("timeouts").only("request", "backendRequest")
    total, single = (timeouts.read(key, read_milliseconds, 0) for key in ("request", "backendRequest"))
    if 0 < total < single:
        timeouts.require("backendRequest").refuse("must not be longer than the request timeout")
    filters, mirrors = read_filters(body, route)
    if filters.redirect and backends:
        body.require("backendRefs").refuse("cannot be combined with a RequestRedirect filter")
    paths = ((each.redirect or each).path for each in (filters, *(backend.filters for backend in backends)))
    has_one_prefix = len(body.listed("matches")) <= 1 and all(
        each.path_type is MatchType.PREFIX for each in row.matches
    )
    if not has_one_prefix and any(path and path.is_prefix for path in paths):
        body.require("matches").refuse("must be exactly one PathPrefix match, because a filter has replacePrefixMatch")
    retry = body.read("retry", _read_retry, None)
    return Rule(
        replace(row, filters=filters, timeout_ms=total, backend_timeout_ms=single, retry=retry), backends, mirrors
    )


def _read_retry(at: Field) -> Retry:
    body = at.mapping().only("attempts", "codes", "backoff")
    return Retry(
        attempts=body.read("attempts", lambda each: each.integer(0, 2**31 - 1), 1),
        codes=body.each("codes", lambda each: each.integer(400, 599)),
        backoff_ms=body.read("backoff", read_milliseconds, 0),
    )


def _read_backend(at: Field, route: Route, *more: str) -> Backend:
    reference = fields.read_backend_reference(at, route.namespace, "weight", *more)
    weight = at.mapping().read("weight", lambda each: each.integer(0, 10**6), 1)
    return Backend(reference, weight, *read_filters(at.mapping(), route))


def _read_connections(body: Mapping, route: Route) -> Route:
    def read_rule(at: Field) -> Rule:
        rule = at.mapping().only("name", "backendRefs")
        backends = read_list(rule, "backendRefs", lambda each: _read_backend(each, route), 16, least=1)
        return Rule(RouteRule(0, name=rule.read("name", read_subdomain, "")), backends)

    is_tls = isinstance(route, TlsRoute)
    spec = _read_common(body, "hostnames") if is_tls else _read_common(body)
    # An API server also returns objects of v1alpha2, with its looser limits, as v1.
    is_old = is_admitted(body.at) or body.require("apiVersion").text().endswith("v1alpha2")
    hostnames = read_list(spec, "hostnames", read_server_name, 1024, least=int(is_tls and not is_old))
    rules = read_list(spec, "rules", read_rule, 16 if is_old else 1, least=1)
    merged = Rule(rules[0].row, tuple(backend for each in rules for backend in each.backends))
    return replace(route, hostnames=hostnames, rules=(merged,), warnings=describe_ignored(spec, "useDefaultGateways"))


def read_server_name(at: Field) -> str:
    """Read a host name that is no IP address."""
    if re.fullmatch(r"\d+(\.\d+){3}", fields.read_hostname(at)):
        at.refuse("must be a host name, not an IP address")
    return at.text()


HTTP: Final[Format[Route]] = staged(HttpRoute, _read_parents, _read_requests)
GRPC: Final[Format[Route]] = staged(GrpcRoute, _read_parents, _read_requests)
TLS: Final[Format[Route]] = staged(TlsRoute, _read_parents, _read_connections)
TCP: Final[Format[Route]] = staged(objects.TcpRoute, _read_parents, _read_connections)
UDP: Final[Format[Route]] = staged(objects.UdpRoute, _read_parents, _read_connections)
