"""Describes listeners, matches and filters in words."""

from collections.abc import Iterator
from typing import Final

from cilia.contracts.gateway_routes import Filters, Match, MatchType, PathChange, RouteRule
from cilia.contracts.gateways import GatewayListener

_SIGNS: Final = {MatchType.EXACT: "=", MatchType.PREFIX: "=", MatchType.REGEX: "~"}


def describe_listener(listener: GatewayListener) -> str:
    """Return a listener's name, protocol, port and host name."""
    return f"{listener.name} ({listener.protocol} {listener.hostname or '*'}:{listener.port})"


def describe_match(match: Match) -> str:
    """Return the conditions of a match."""
    parts = [f"{match.method} {match.path_type} {match.path}".lstrip()]
    for noun, conditions in (("header", match.headers), ("query", match.query)):
        parts += (f"{noun} {each.name}{_SIGNS[each.type]}{each.value}" for each in conditions)
    return ", ".join(parts)


def describe_rule(rule: RouteRule) -> Iterator[str]:
    """Yield a rule's filters, timeouts and retries."""
    yield from describe_filters(rule.filters)
    for noun, ms in (("request", rule.timeout_ms), ("backend", rule.backend_timeout_ms)):
        if ms:
            yield f"{noun} timeout of {ms / 1000:g} s"
    if rule.retry:
        yield f"retries: at most {rule.retry.attempts}"


def describe_filters(filters: Filters) -> Iterator[str]:
    """Yield one text for each effect. Header values are left out, because they may be tokens."""
    for side, changes in (("request", filters.request_headers), ("response", filters.response_headers)):
        if changes:
            for verb, names in (("remove", changes.remove), ("set", dict(changes.set)), ("add", dict(changes.add))):
                yield from (f"{verb} the {side} header {name}" for name in names)
    if redirect := filters.redirect:
        fields = {"scheme": redirect.scheme, "host": redirect.hostname, "port": redirect.port}
        parts = [f"{name} {value}" for name, value in fields.items() if value]
        parts += [_describe_path(redirect.path)] if redirect.path else []
        yield f"redirect with {redirect.status} to {', '.join(parts) or 'the same URL'}"
    if filters.hostname:
        yield f"rewrite to host {filters.hostname}"
    if filters.path:
        yield f"rewrite to {_describe_path(filters.path)}"
    for each in filters.mirrors:
        yield f"mirror {each.per_million / 10_000:g}% to {each.upstream.service}:{each.upstream.port}"
    if filters.cors:
        yield f"allow cross-origin requests from {', '.join(filters.cors.origins) or 'no origin'}"


def _describe_path(change: PathChange) -> str:
    return f"{'prefix' if change.is_prefix else 'path'} {change.value or '/'}"
