"""Parses the five kinds of route, and their filters."""

import re
from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from cilia.contracts.gateway_routes import (
    Cors,
    Filters,
    HeaderChanges,
    Match,
    MatchType,
    Pairs,
    PathChange,
    RequestRedirect,
    Retry,
    RouteRule,
)
from cilia.manifests.documents import Field, Mapping, read_each
from cilia.manifests.formats import Format
from cilia.manifests.objects import write_json
from cilia.model.balancing.fields import limit, read_port, read_subdomain, refuse_repeats
from cilia.model.gateway import objects
from cilia.model.gateway.objects import GROUP, Backend, GrpcRoute, HttpRoute, Mirror, Reference, Route, Rule, TlsRoute
from cilia.model.gateway.parsing import fields
from cilia.model.gateway.parsing.fields import (
    choice,
    read_header_name,
    read_line,
    read_list,
    read_milliseconds,
    read_union,
)
from cilia.model.gateway.parsing.matches import read_grpc_match, read_http_match
from cilia.model.gateway.parsing.stages import attempt, describe_ignored, is_admitted, staged, unsupported

MAX_MATCHES: Final = 128
"""Maximum number of matches in one route."""
_HEADERS: Final = {"RequestHeaderModifier": "requestHeaderModifier", "ResponseHeaderModifier": "responseHeaderModifier"}
_GRPC: Final = _HEADERS | {"RequestMirror": "requestMirror", "ExtensionRef": "extensionRef"}
_HTTP: Final = _GRPC | {
    "RequestRedirect": "requestRedirect",
    "URLRewrite": "urlRewrite",
    "CORS": "cors",
    "ExternalAuth": "externalAuth",
}
_PATH_CHANGES: Final = {"ReplaceFullPath": "replaceFullPath", "ReplacePrefixMatch": "replacePrefixMatch"}
_MAX_INT: Final = 2**31 - 1
_read_origin: Final = fields.matching(
    r"\*|https?://((\*\.)?([-a-zA-Z0-9]+\.)*[-a-zA-Z0-9]+|\*)(:[0-9]{1,5})?",
    "*, or an origin such as https://example.com",
)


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


def read_filters(body: Mapping, route: Route) -> tuple[Filters, tuple[Mirror, ...]]:
    """Read the ``filters`` of a rule or a backend. The mirrors are returned separately."""

    def read_type(at: Field) -> tuple[str, Field]:
        kind, inner = read_union(at.mapping(), _GRPC if isinstance(route, GrpcRoute) else _HTTP)
        if kind in ("ExtensionRef", "ExternalAuth"):
            unsupported(at.mapping().require("type"), "Cilia does not support this filter")
        return kind, inner

    listed = read_list(body, "filters", read_type, 16)
    refuse_repeats(body, "filters", "type", (None if kind == "RequestMirror" else kind for kind, _ in listed))
    found = {kind: at.mapping() for kind, at in listed}
    request, response = (_read_headers(found[kind]) if kind in found else None for kind in _HEADERS)
    redirect, rewrite, cors = found.get("RequestRedirect"), found.get("URLRewrite"), found.get("CORS")
    if redirect and rewrite:
        rewrite.at.refuse("cannot be combined with a RequestRedirect filter")
    filters = Filters(
        request_headers=request,
        response_headers=response,
        redirect=_read_redirect(redirect) if redirect else None,
        hostname=rewrite.only("hostname", "path").read("hostname", read_subdomain, "") if rewrite else "",
        path=rewrite.read("path", _read_path, None) if rewrite else None,
        cors=_read_cors(cors) if cors else None,
    )
    return filters, tuple(_read_mirror(at.mapping(), route) for kind, at in listed if kind == "RequestMirror")


def _read_headers(body: Mapping) -> HeaderChanges:
    body.only("set", "add", "remove")
    removed = _read_set(body, "remove", _read_changeable, 16)
    return HeaderChanges(_read_values(body, "set"), _read_values(body, "add"), removed)


def _read_values(body: Mapping, key: str) -> Pairs:
    def read(at: Field) -> tuple[str, str]:
        header = at.mapping().only("name", "value")
        read_header_name(header.require("name"))
        return _read_changeable(header.require("name")), read_line(header.require("value"), 4096)

    listed, first = read_list(body, key, read, 16), dict[str, tuple[str, str]]()
    refuse_repeats(body, key, "name", (name for name, _ in listed))
    for name, value in listed:  # Gateway API: of names that differ only in case, the first counts
        first.setdefault(name.lower(), (name, value))
    return tuple(first.values())


def _read_changeable(at: Field) -> str:
    if at.text().lower() == "host" and ".requestHeaderModifier.set[" not in at.path:
        unsupported(at, "can only be set, and only in a request")
    if not re.fullmatch(fields.TOKEN, at.text()) or len(at.text()) > 256:
        unsupported(at, "is not a header that a filter can change")
    return at.text()


def _read_path(at: Field) -> PathChange:
    kind, value = read_union(at.mapping(), _PATH_CHANGES)
    if not re.fullmatch("(/[!-~]*)?", read_line(value, 1024, 0)):
        unsupported(value, "must start with /, and needs percent-encoding for spaces and non-ASCII characters")
    return PathChange(value.text(), True) if kind == "ReplacePrefixMatch" else PathChange(value.text() or "/")


def _read_redirect(body: Mapping) -> RequestRedirect:
    body.only("scheme", "hostname", "port", "path", "statusCode")
    status = body.read("statusCode", lambda at: at.integer(0, _MAX_INT), 302)
    if status not in (301, 302, 303, 307, 308):
        body.require("statusCode").refuse("must be one of 301, 302, 303, 307, 308")
    return RequestRedirect(
        status,
        body.read("scheme", choice("http", "https"), ""),
        body.read("hostname", read_subdomain, ""),
        body.read("port", read_port, 0),
        body.read("path", _read_path, None),
    )


def _read_mirror(body: Mapping, route: Route) -> Mirror:
    body.only("backendRef", "percent", "fraction")
    share, whole = body.read("percent", lambda at: at.integer(0, 100), 100), 100
    if "fraction" in body:
        if "percent" in body:
            body.require("percent").refuse("cannot be combined with fraction")
        fraction = body.inner("fraction").only("numerator", "denominator")
        whole = fraction.read("denominator", lambda at: at.integer(1, _MAX_INT), 100)
        share = fraction.require("numerator").integer(0, whole)
    return Mirror(fields.read_backend_reference(body.require("backendRef"), route.namespace), share * 10**6 // whole)


def _read_cors(body: Mapping) -> Cors:
    body.only("allowOrigins", "allowMethods", "allowHeaders", "exposeHeaders", "allowCredentials", "maxAge")
    return Cors(
        _read_set(body, "allowOrigins", _read_origin, 64),
        _read_set(body, "allowMethods", choice(*fields.METHODS, "*"), 9),
        _read_set(body, "allowHeaders", read_header_name, 64),
        _read_set(body, "exposeHeaders", read_header_name, 64),
        body.read("allowCredentials", Field.boolean, False),
        body.read("maxAge", lambda at: at.integer(1, _MAX_INT), 5),
    )


def _read_set(body: Mapping, key: str, read: Callable[[Field], str], most: int) -> tuple[str, ...]:
    found = read_list(body, key, read, most)
    refuse_repeats(body, key, "value", found)
    if key.startswith("allow") and "*" in found and len(found) > 1:
        body.require(key).refuse("cannot have * together with other values")
    return found
