"""Matches an HTTP rule against a recorded request, whose host, headers and query are unknown."""

import re
from typing import Final

from cilia.contracts.http_requests import RequestSummary
from cilia.contracts.layer7 import HttpRule
from cilia.model.http.limits import compile_expression
from cilia.model.http.path_patterns import ANY_QUERY, ANY_REST
from cilia.model.http.paths import normalise_path
from cilia.model.http.precedence import allows_tunnel
from cilia.model.policy.explain.clauses import Clause

_QUERY_MARK: Final = re.compile(r"\\\?|\[\?\]")
_PROBE_QUERY: Final = "?a=1&B=/%20.-_+?"
"""An expression that matches with this query is taken to allow every query."""


def matches(expression: str, value: str) -> bool:
    """Return True if a field of an HTTP rule is empty or matches a whole value."""
    return not expression or bool(
        (program := compile_expression(expression)) and program.fullmatch(value.encode(errors="replace"))
    )


def match_summary(clause: Clause, request: RequestSummary) -> str | None:
    """Return what must be assumed for a clause's HTTP rule to match, or None if it cannot match."""
    http = clause.http
    if not request.method:
        return "the encrypted requests match" if clause.rule.http else ""
    if not matches(http.method, request.method):
        return None
    if request.method == "CONNECT" and clause.rule.http and not allows_tunnel(http):
        return None
    of_path = _match_path(http, request)
    if of_path is None:
        return None
    of_headers = (f"the header {each.name} matches" for each in http.headers if not each.mismatch)
    return " and ".join(filter(None, (of_path, http.host and "the host matches", *of_headers)))


def _match_path(http: HttpRule, request: RequestSummary) -> str | None:
    if http.path and request.path and (normalised := normalise_path(request.path)) != request.path:
        if matches(http.path, normalised):
            return f"the server treats {normalised} like {request.path}"
        return "http_normalize_path is off" if matches(http.path, request.path) else None
    if not matches(http.path, request.path):
        return "the query matches" if _may_match_with_query(http.path, request.path) else None
    if request.path_pattern and not _covers_pattern(http.path, request.path_pattern):
        return f"all these paths match, as {request.path} does"
    return "" if matches(http.path, request.path + _PROBE_QUERY) else "there is no query, or it matches"


def _may_match_with_query(expression: str, path: str) -> bool:
    before, *after = _QUERY_MARK.split(expression.removesuffix(ANY_QUERY), maxsplit=1)
    if not after:  # a parameter can also follow a wildcard, as in /search.*q=1
        before, wildcard, rest = expression.partition(ANY_REST)
        return bool(wildcard) and "=" in rest and matches(before + wildcard, path)
    return "|" in after[0] or compile_expression(before) is None or matches(before, path)


def _covers_pattern(expression: str, pattern: str) -> bool:
    """Return True if an expression evidently matches all the paths of a recorded pattern."""
    if expression.endswith(ANY_REST) and pattern.startswith(expression.removesuffix(ANY_REST)):
        return True
    return expression.removesuffix(ANY_QUERY) in ("", pattern)
