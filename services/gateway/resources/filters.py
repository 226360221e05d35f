"""Translates Gateway API's filters into fields of an Envoy route. User text stays literal."""

import re
from typing import Final

from msgspec.structs import replace

from cilia.contracts.gateway_routes import Cors, Filters, HeaderChanges, Match, MatchType, PathChange, RequestRedirect
from cilia.contracts.gateways import GatewayListener
from cilia.envoy.xds.messages import Message, extension
from cilia.model.gateway.matching.paths import matched_path
from services.gateway.resources.encoding import encode

GRPC_WEB_FILTER: Final = extension("filters.http.grpc_web.v3.GrpcWeb") | {"disabled": True}
CORS_FILTER: Final = extension("filters.http.cors.v3.Cors") | {"disabled": True}
"""A route with a policy enables it."""
REDIRECT_CODES: Final = {
    301: "MOVED_PERMANENTLY",
    302: "FOUND",
    303: "SEE_OTHER",
    307: "TEMPORARY_REDIRECT",
    308: "PERMANENT_REDIRECT",
}
_CORS_POLICY: Final = "type.googleapis.com/envoy.extensions.filters.http.cors.v3.CorsPolicy"
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}


def combine(rule: Filters, backend: Filters | None) -> Filters:
    """Return the effect of a rule's filters, followed by those of one of its backends."""
    first = _host_as_rewrite(rule)
    if backend is None:
        return first
    second = _host_as_rewrite(backend)
    return Filters(
        request_headers=_combine_headers(first.request_headers, second.request_headers),
        response_headers=_combine_headers(first.response_headers, second.response_headers),
        redirect=first.redirect or second.redirect,
        hostname=second.hostname or first.hostname,
        path=second.path or first.path,
        mirrors=first.mirrors + second.mirrors,
        cors=second.cors or first.cors,
    )


def header_fields(filters: Filters) -> Message:
    """Return the fields of a route that change headers, including those of CORS."""
    fields: Message = {}
    for side, changes in (("request", filters.request_headers), ("response", filters.response_headers)):
        if changes:
            actions = ("OVERWRITE_IF_EXISTS_OR_ADD", changes.set), ("APPEND_IF_EXISTS_OR_ADD", changes.add)
            fields[f"{side}_headers_to_remove"] = changes.remove
            fields[f"{side}_headers_to_add"] = [
                {
                    "header": {"key": name, "value": value.replace("%", "%%")},
                    "append_action": action,
                    "keep_empty_value": True,
                }
                for action, pairs in actions
                for name, value in pairs
            ]
    if filters.cors:
        policy = {"type_url": _CORS_POLICY, "value": _cors_policy(filters.cors)}
        fields["typed_per_filter_config"] = {CORS_FILTER["name"]: policy}
    return fields


def path_rewrite(change: PathChange | None, match: Match) -> Message:
    """Return the fields of a route action or a redirect that change the path."""
    if change is None:
        return {}
    if not change.is_prefix or match.path_type is not MatchType.PREFIX:
        return _substitute("^/.*", change.value or "/")
    old, new = matched_path(match), change.value.rstrip("/")
    if not old:
        return {"prefix_rewrite": new + "/"}
    return {"prefix_rewrite": new} if new else _substitute(f"^{re.escape(old)}/?", "/")


def redirect_action(redirect: RequestRedirect, match: Match, listener: GatewayListener) -> tuple[Message, int]:
    """Return a redirect, and the port that must replace one in the Host header, or 0.

    A location omits its scheme's default port. Envoy can replace a request's port but not remove
    it, so a request with a port may need a redirect of its own.
    """
    action: Message = {"response_code": REDIRECT_CODES[redirect.status], "host_redirect": redirect.hostname}
    if redirect.scheme:
        action["scheme_redirect"] = redirect.scheme
    if redirect.path and not redirect.path.is_prefix:
        action["path_redirect"] = redirect.path.value or "/"
    else:
        action |= path_rewrite(redirect.path, match)
    port = redirect.port or _DEFAULT_PORTS.get(redirect.scheme, listener.port)
    if port != _DEFAULT_PORTS.get(redirect.scheme or listener.protocol.lower()):
        return action | {"port_redirect": port}, 0
    # Within one listener the client's port stays, because it may be a node port that leads there.
    return action, 0 if redirect.hostname or not (redirect.scheme or redirect.port) else port


def _substitute(pattern: str, text: str) -> Message:
    return {"regex_rewrite": {"pattern": {"regex": pattern}, "substitution": text.replace("\\", "\\\\")}}


def _host_as_rewrite(filters: Filters) -> Filters:
    """Turn a change of the Host header into a rewrite, the only form that Envoy accepts."""
    changes = filters.request_headers
    if not changes or not (hosts := [value for name, value in changes.set if name.lower() == "host"]):
        return filters
    others = tuple(pair for pair in changes.set if pair[0].lower() != "host")
    return replace(filters, hostname=filters.hostname or hosts[0], request_headers=replace(changes, set=others))


def _combine_headers(first: HeaderChanges | None, second: HeaderChanges | None) -> HeaderChanges | None:
    if not first or not second:
        return first or second
    overridden = {name.lower() for name in (*second.remove, *dict(second.set))}
    return HeaderChanges(
        set=(*(pair for pair in first.set if pair[0].lower() not in overridden), *second.set),
        add=(*(pair for pair in first.add if pair[0].lower() not in overridden), *second.add),
        remove=first.remove + second.remove,
    )


def _cors_policy(cors: Cors) -> bytes:
    return encode(
        _CORS_POLICY,
        allow_origin_string_match=[_origin_matcher(each) for each in cors.origins],
        # For "*", Envoy repeats what the browser asked for, which also works with credentials.
        allow_methods="*" if "*" in cors.methods else ", ".join(cors.methods),
        allow_headers="*" if "*" in cors.headers else ", ".join(cors.headers),
        expose_headers=", ".join(each for each in cors.exposed if each != "*" or not cors.allows_credentials),
        max_age=str(cors.max_age_seconds),
        allow_credentials={"value": cors.allows_credentials},
        forward_not_matching_preflights={"value": False},
    )


def _origin_matcher(origin: str) -> Message:
    """Match an origin as browsers send it: in lower case, and without a default port."""
    origin = origin.lower()
    if port := _DEFAULT_PORTS.get(origin.partition(":")[0]):
        origin = origin.removesuffix(f":{port}")
    if origin == "*" or "*" not in origin:
        return {"exact": origin}
    return {"safe_regex": {"regex": "[-_.a-z0-9]+".join(map(re.escape, origin.split("*")))}}
