"""Evaluates a request under the HTTP and TLS rules of its source or its destination.

:mod:`cilia.model.http.matching` computes the verdict. This module also returns all matching rules,
and the request as Envoy forwards it. If a verdict depends on an unknown value, the request is
assumed to match, and the result states that assumption.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Final, NamedTuple

from msgspec import structs

from cilia.contracts.http_requests import HttpRequest, RequestSummary
from cilia.contracts.layer7 import HeaderMatch, HeaderMismatch, HttpRule, Layer7, Layer7Rule, TlsContext, Unmatched
from cilia.model.http.matching import Match, Request, forwarded_path, match_request
from cilia.model.http.precedence import action_key, can_allow, expects_tls, untrusted_headers
from cilia.model.policy.explain.clauses import Clause, ProxyRules, clauses_of, describe_value
from cilia.model.policy.explain.summaries import match_summary

_MATCH_ALL: Final = HttpRule()
_MATCH_NONE: Final = HttpRule(method=r"[^\s\S]")


class RequestVerdict(NamedTuple):
    """The result of HTTP and TLS rules for a request."""

    clauses: tuple[Clause, ...]
    """The clauses that allow it."""
    forwarded: HttpRequest | RequestSummary
    """The request as Envoy would pass it on."""
    assumption: str = ""
    """A claim that must hold for the clauses to allow it, but that cannot be checked."""
    reason: str = ""
    """Why no clause allows it."""
    is_refused: bool = False
    """Envoy does not forward it even in audit mode, or without default deny."""
    tls: tuple[TlsContext, ...] = ()
    """The TLS settings that Envoy applies to it."""


def uses_tls(rules: ProxyRules, request: HttpRequest | RequestSummary) -> bool:
    """Return True if a request reaches some rules over TLS."""
    if request.is_tls is not None:
        return request.is_tls
    return bool(request.server_name) or (bool(rules) and all(expects_tls(rule) for _, rule in rules))


def proxy_request(request: HttpRequest, *, tls: bool) -> Request:
    """Return a request for :func:`match_request`."""
    return Request(request.method, request.path or "/", request.host, request.headers, request.server_name, tls)


def allows(rule: Layer7Rule, request: Request) -> bool:
    """Return True if a rule allows a request by itself."""
    return match_request(Layer7((rule,)), request).rule is not None


def with_any_request(rule: Layer7Rule) -> Layer7Rule:
    """Return a rule with only its conditions on the connection."""
    return structs.replace(rule, http=(_MATCH_ALL,)) if rule.http else rule


@lru_cache(maxsize=64)
def _clauses(rules: ProxyRules) -> tuple[Clause, ...]:
    return clauses_of(rules)


@lru_cache(maxsize=1024)
def evaluate_request(
    rules: ProxyRules, request: HttpRequest | RequestSummary, *, is_open: bool = False
) -> RequestVerdict:
    """Evaluate a request under all the rules of its connection.

    Args:
        is_open: Requests that match no rule are allowed too.
    """
    clauses, tls = _clauses(rules), uses_tls(rules, request)
    policy = Layer7(tuple(rule for _, rule in rules), Unmatched.ALLOW if is_open else Unmatched.DENY)
    if isinstance(request, HttpRequest) and request.method:
        sent = proxy_request(request, tls=tls)
        match = match_request(policy, sent)
        if match.is_inspected and request.path and request.method != "CONNECT":
            request = structs.replace(request, path=forwarded_path(policy, request.path))
            sent = replace(sent, path=request.path, is_normalised=True)
        found = {each: " and ".join(_secret_claims(each.http, request)) for each in clauses if allows(each.rule, sent)}
    else:
        found, match = _match_partly(clauses, request, tls=tls)
    forwarded = _forwarded_request(request, match, untrusted_headers(policy), tls=tls)
    contexts = tuple(filter(None, (match.terminating, match.originating)))
    if match.rule is None:
        return RequestVerdict((), forwarded, reason=match.reason, is_refused=match.is_refused, tls=contexts)
    found = {each: claim for each, claim in found.items() if can_allow(each.rule, match.terminating)}
    assumption = next(iter(found.values()), "") if all(found.values()) else ""
    return RequestVerdict(tuple(found), forwarded, assumption, tls=contexts)


def _match_partly(
    clauses: Sequence[Clause], request: HttpRequest | RequestSummary, *, tls: bool
) -> tuple[dict[Clause, str], Match]:
    """Match a summary or a TLS connection. Also return each matching clause with its assumption."""
    sent = Request(server_name=request.server_name.replace("*", "_"), tls=tls)
    found: dict[Clause, str] = {}
    reduced: dict[Layer7Rule, None] = {}
    for clause in clauses:
        claim = match_summary(clause, request) if isinstance(request, RequestSummary) else ""
        rule = structs.replace(clause.rule, http=(_MATCH_NONE,)) if claim is None else with_any_request(clause.rule)
        reduced[rule] = None
        if claim is not None and allows(rule, sent):
            found[clause] = claim
    return found, match_request(Layer7(tuple(reduced)), sent)


def _secret_claims(http: HttpRule, request: HttpRequest) -> Iterator[str]:
    for header in http.headers:
        if header.secret and not header.mismatch and header_value(request, header.name) != describe_value(header):
            yield f"the header {header.name} equals the secret {header.secret}"


def header_value(request: HttpRequest, name: str) -> str | None:
    """Return the joined values of a header, or None if the request lacks it."""
    values = [value for each, value in request.headers if each.lower() == name.lower()]
    return ",".join(values) if values else None


def _forwarded_request(
    request: HttpRequest | RequestSummary, match: Match, removed: Sequence[str], *, tls: bool
) -> HttpRequest | RequestSummary:
    """Apply Envoy's changes of TLS and of headers."""
    tls = bool(match.originating) or (tls and not match.terminating)
    request = structs.replace(request, is_tls=tls, server_name=request.server_name if tls else "")
    if isinstance(request, RequestSummary) or not match.is_inspected:
        return request
    if match.originating and request.host:
        request = structs.replace(request, server_name=request.host.partition(":")[0])
    kept = tuple(each for each in request.headers if each[0].lower() not in removed)
    return _change_headers(structs.replace(request, headers=kept), match.actions)


def _change_headers(request: HttpRequest, actions: Sequence[HeaderMatch]) -> HttpRequest:
    distinct: dict[object, HeaderMatch] = {}
    for each in actions:
        distinct.setdefault(action_key(each.mismatch, each.name, describe_value(each)), each)
    for header in distinct.values():
        wanted, value = describe_value(header), header_value(request, header.name)
        if value is not None and wanted in ("", value):
            continue
        headers = request.headers
        if header.mismatch is HeaderMismatch.REPLACE or (
            header.mismatch is HeaderMismatch.DELETE and not header.secret
        ):
            headers = tuple(each for each in headers if each[0].lower() != header.name.lower())
        if header.mismatch in (HeaderMismatch.ADD, HeaderMismatch.REPLACE):
            headers += ((header.name, wanted),)
        request = structs.replace(request, headers=headers)
    return request
