"""Computes the request that a backend receives, after the filters of its rule."""

from collections.abc import Iterable

from msgspec.structs import replace

from cilia.contracts.gateway_routes import Filters, Match, MatchType, PathChange
from cilia.contracts.http_requests import HttpRequest
from cilia.model.gateway.matching.paths import matched_path


def change_path(target: str, change: PathChange, match: Match) -> str:
    """Return a normalised path and query after a rewrite."""
    path, mark, query = target.partition("?")
    is_partial = change.is_prefix and match.path_type is MatchType.PREFIX
    path = change.value.rstrip("/") + path.removeprefix(matched_path(match)) if is_partial else change.value
    return (path or "/") + mark + query


def with_forwarded_headers(request: HttpRequest, scheme: str, trusted_hops: int) -> HttpRequest:
    """Replace the headers that a gateway does not trust. The client's address is left out."""
    headers = [(name.lower(), value) for name, value in request.headers]
    headers = [
        (name, value)
        for name, value in headers
        if name != "host"
        and not name.startswith("x-envoy-")
        and (trusted_hops or not (name.startswith("x-forwarded-") or name in ("forwarded", "x-real-ip")))
    ]
    if "x-forwarded-proto" not in dict(headers):
        headers.append(("x-forwarded-proto", scheme))
    return replace(request, headers=tuple(headers))


def apply_filters(request: HttpRequest, match: Match, filters: Iterable[Filters]) -> HttpRequest:
    """Apply a rule's filters and then a backend's. A later rewrite replaces an earlier one."""
    path, host, headers = request.path, "", list(request.headers)
    for each in filters:
        if changes := each.request_headers:
            replaced = {name.lower(): value for name, value in changes.set}
            host = replaced.pop("host", host)
            dropped = {*replaced, *map(str.lower, changes.remove)}
            headers = [*(pair for pair in headers if pair[0].lower() not in dropped), *replaced.items(), *changes.add]
        host = each.hostname or host
        path = change_path(request.path, each.path, match) if each.path else path
    if host:
        headers.append(("x-forwarded-host", request.host))
    return replace(request, path=path, host=host or request.host, headers=tuple(headers))
