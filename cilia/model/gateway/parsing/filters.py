"""Parses the filters of HTTPRoutes and GRPCRoutes."""

import re
from collections.abc import Callable
from typing import Final

from cilia.contracts.gateway_routes import Cors, Filters, HeaderChanges, Pairs, PathChange, RequestRedirect
from cilia.manifests.documents import Field, Mapping
from cilia.model.balancing.fields import read_port, read_subdomain, refuse_repeats
from cilia.model.gateway.objects import GrpcRoute, Mirror, Route
from cilia.model.gateway.parsing import fields
from cilia.model.gateway.parsing.fields import choice, read_header_name, read_line, read_list, read_union
from cilia.model.gateway.parsing.stages import unsupported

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
