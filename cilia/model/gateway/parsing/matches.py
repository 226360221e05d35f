"""Parses the matches of HTTPRoutes and GRPCRoutes."""

import re
from typing import Final

from cilia.contracts.gateway_routes import Match, MatchType, NamedMatch
from cilia.manifests.documents import Field, Mapping
from cilia.model.balancing.fields import refuse_repeats
from cilia.model.gateway.parsing import fields
from cilia.model.gateway.parsing.fields import choice, matching, read_line, read_regex, read_text

_read_type: Final = choice(MatchType.EXACT, MatchType.REGEX)
_read_encoded: Final = matching(
    r"/([-A-Za-z0-9/._~!$&'()*+,;=:@]|%[0-9a-fA-F]{2})*", "a percent-encoded path that starts with /", 1024
)
_read_service: Final = matching(r"(?ai)\.?[a-z_]\w*(\.[a-z_]\w*)*", "a gRPC service, such as shop.Cart", 1024)
_read_method: Final = matching(r"(?ai)[a-z_]\w*", "a gRPC method, such as AddItem", 1024)


def read_http_match(at: Field) -> Match:
    """Read a match of an HTTPRoute."""
    body = at.mapping().only("path", "method", "headers", "queryParams")
    path = body.inner("path").only("type", "value")
    kind = MatchType(path.read("type", choice(*MatchType), MatchType.PREFIX.value))
    if kind is not MatchType.REGEX:
        path.read("value", _read_encoded, "")
    return Match(
        path.read("value", _read_pattern if kind is MatchType.REGEX else read_normal_path, "/"),
        kind,
        body.read("method", choice(*fields.METHODS), ""),
        _read_named(body, "headers", 4096),
        _read_named(body, "queryParams", 1024),
    )


def read_normal_path(at: Field) -> str:
    """Read an absolute path that normalisation would not change."""
    if not at.text().startswith("/"):
        at.refuse("must start with /")
    if found := re.search(r"//|/\.\.?(/|$)|%2[fF]", at.text()):
        at.refuse(f"must not contain {found[0]}")
    return at.text()


def _read_pattern(at: Field) -> str:
    read_text(at, 1024, 0)
    return read_regex(at)


def read_grpc_match(at: Field) -> Match:
    """Read a match of a GRPCRoute, as a match on the path ``/service/method``."""
    body = at.mapping().only("method", "headers")
    headers, call = _read_named(body, "headers", 4096), body.inner("method").only("type", "service", "method")
    if "method" not in body:
        return Match(headers=headers)
    is_exact = call.read("type", _read_type, MatchType.EXACT.value) == MatchType.EXACT
    service = call.read("service", _read_service if is_exact else _read_pattern, "")
    method = call.read("method", _read_method if is_exact else _read_pattern, "")
    if not service and not method:
        call.at.refuse("needs service or method")
    if is_exact and service:
        path, kind = f"/{service.lstrip('.')}/{method}".rstrip("/"), MatchType.EXACT if method else MatchType.PREFIX
    else:
        joined = "".join(f"/(?:{_without_anchors(each)})" if each else "/[^/]+" for each in (service, method))
        path, kind = read_regex(Field(at.document, call.at.path, joined)), MatchType.REGEX
    return Match(path, kind, headers=headers, grpc_lengths=(len(service), len(method)))


def _without_anchors(expression: str) -> str:
    """Remove ``^`` and ``$``, which would never match in the middle of a path."""
    return re.sub(r"(\\.|\[\^?\]?(?:\\.|[^\]\\])*\])|[$^]", r"\1", expression)


def _read_named(body: Mapping, key: str, most: int) -> tuple[NamedMatch, ...]:
    def read(at: Field) -> NamedMatch:
        item = at.mapping().only("type", "name", "value")
        kind, value = MatchType(item.read("type", _read_type, MatchType.EXACT.value)), item.require("value")
        name, text = fields.read_header_name(item.require("name")), read_line(value, most)
        return NamedMatch(name, read_regex(value) if kind is MatchType.REGEX else text, kind)

    listed, first = fields.read_list(body, key, read, 16), dict[str, NamedMatch]()
    refuse_repeats(body, key, "name", (each.name for each in listed))
    for each in listed:  # Gateway API: of header names that differ only in case, the first counts
        name = each.name.lower() if key == "headers" else each.name
        first.setdefault(name, NamedMatch(name, each.value, each.type))
    return tuple(first.values())
