"""Evaluates HTTP and TLS rules for a request, without running Envoy.

The result must agree with the Envoy configuration that services/proxy/resources generates.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from cilia.contracts.layer7 import HeaderMatch, HeaderMismatch, HttpRule, Layer7, Layer7Rule, TlsContext
from cilia.model.dns import patterns
from cilia.model.http.credentials import BadSecret, header_value, originating_credentials, terminating_credentials
from cilia.model.http.files import Secrets
from cilia.model.http.limits import compile_expression, rule_problem
from cilia.model.http.paths import normalise_path, path_problem
from cilia.model.http.precedence import (
    HEADER_ACTIONS,
    allows_tunnel,
    can_allow,
    connection_order,
    expects_tls,
    header_name,
    inspects,
    normalises_paths,
    originations,
    protected_forms,
    refuses_clear_text,
    request_order,
    untrusted_headers,
)

__all__ = ["Match", "Request", "forwarded_path", "match_request", "normalise_path"]


@dataclass(frozen=True, slots=True)
class Request:
    """A request as the client sends it."""

    method: str = "GET"
    path: str = "/"
    """The path, including the query string."""
    host: str = ""
    headers: Sequence[tuple[str, str]] | Mapping[str, str] = ()
    server_name: str = ""
    tls: bool | None = None
    """Whether the client uses TLS. With None, TLS is assumed if there is a server name, or if all
    rules require TLS.
    """
    is_normalised: bool = False
    """Envoy has already accepted the path, and rules see it as it is."""


@dataclass(frozen=True, slots=True)
class Match:
    """The rule that allows a request. Without one, ``Layer7.unmatched`` decides."""

    rule: Layer7Rule | None = None
    http: HttpRule | None = None
    """The matching HTTP rule; None if the rule allows any content."""
    reason: str = ""
    """Why no rule allows the request."""
    is_refused: bool = False
    """Envoy does not forward the request, regardless of ``Layer7.unmatched``."""
    terminating: TlsContext | None = None
    originating: TlsContext | None = None
    """With ``terminating``, the TLS settings that apply. They may come from other rules."""
    is_inspected: bool = False
    """Envoy reads the connection as HTTP."""
    actions: tuple[HeaderMatch, ...] = ()
    """The header changes of all matching rules, in the order in which they apply."""


def match_request(policy: Layer7, request: Request, secrets: Secrets | None = None) -> Match:
    """Return the rule that allows a request, or why none does.

    Without ``secrets``, every secret is assumed to be valid, and a header that is present is
    assumed to equal its secret.
    """
    tls = request.tls
    if tls is None:
        tls = bool(request.server_name) or all(map(expects_tls, policy.rules))
    for rule, pattern in connection_order(policy):
        fits = tls if expects_tls(rule) else not (tls and rule.http)
        if fits and (not pattern or _name_matches(pattern, request)):
            try:
                return _match_connection(policy, rule, request, secrets)
            except BadSecret as error:
                return Match(reason=str(error), is_refused=True)
    if not tls:
        return Match(reason="the rules allow only TLS", is_refused=refuses_clear_text(policy))
    if not any(map(expects_tls, policy.rules)):
        return Match(reason="the rules allow only HTTP without TLS", is_refused=bool(policy.rules))
    name = f"the server name {request.server_name}" if request.server_name else "TLS without a server name"
    return Match(reason=f"no rule allows {name}")


def forwarded_path(policy: Layer7, path: str) -> str:
    """Return the path that the rules see and the server receives."""
    return normalise_path(path) if normalises_paths(policy) else path


def _match_connection(policy: Layer7, first: Layer7Rule, request: Request, secrets: Secrets | None) -> Match:
    if first.terminating and secrets is not None:
        terminating_credentials(first.terminating, secrets)
    first = next((form for names, form in protected_forms(policy, first) if _covers_sni(names, request)), first)
    if not first.http:
        _check_origination(first.originating, secrets)
        return Match(first, terminating=first.terminating, originating=first.originating)
    if first.server_names and not first.terminating:
        return Match(reason="HTTP rules with serverNames need terminatingTLS", is_refused=True)
    if not request.is_normalised and request.method != "CONNECT":
        if problem := path_problem(request.path, normalises=normalises_paths(policy)):
            return Match(reason=problem, is_refused=True)
        request = replace(request, path=forwarded_path(policy, request.path))
    return _match_http(policy, first.terminating, request, secrets)


def _match_http(policy: Layer7, terminating: TlsContext | None, request: Request, secrets: Secrets | None) -> Match:
    headers = _request_headers(request, untrusted_headers(policy), scheme="https" if terminating else "http")
    matching = [
        (rule, http)
        for rule, http in request_order(policy)
        if _covers_sni(rule.server_names, request) and _http_matches(http, headers, secrets)
    ]
    allowing = (Match(rule, http if rule.http else None) for rule, http in matching if can_allow(rule, terminating))
    match = next(allowing, Match(reason=f"no HTTP rule matches {request.method} {headers[':path']}"))
    choices = originations(policy, match.rule or Layer7Rule())
    originating = next(context for names, context in choices if _covers_sni(names, request))
    _check_origination(originating, secrets)
    listed = [header for rule, http in matching if inspects(rule, terminating) for header in http.headers]
    actions = tuple(header for kind in HEADER_ACTIONS for header in listed if header.mismatch == kind)
    return replace(match, terminating=terminating, originating=originating, is_inspected=True, actions=actions)


def _covers_sni(server_names: Sequence[str], request: Request) -> bool:
    return not server_names or any(_name_matches(each, request) for each in server_names)


def _check_origination(context: TlsContext | None, secrets: Secrets | None) -> None:
    if context and secrets is not None:
        originating_credentials(context, secrets)


def _name_matches(pattern: str, request: Request) -> bool:
    return bool(request.server_name) and patterns.matches(pattern, patterns.normalize_name(request.server_name))


def _request_headers(request: Request, removed: Sequence[str], *, scheme: str) -> dict[str, str]:
    joined: dict[str, str] = {}
    for name, value in request.headers.items() if isinstance(request.headers, Mapping) else request.headers:
        name, value = name.lower(), value.strip(" \t")
        if name not in removed:
            joined[name] = f"{joined[name]},{value}" if name in joined else value
    joined.setdefault("x-forwarded-proto", scheme)
    return joined | {
        ":method": request.method,
        ":path": request.path,
        ":authority": request.host or joined.get("host", ""),
    }


def _http_matches(http: HttpRule, headers: dict[str, str], secrets: Secrets | None) -> bool:
    if rule_problem(http) or (headers[":method"] == "CONNECT" and not allows_tunnel(http)):
        return False
    for name, expression in ((":method", http.method), (":path", http.path), (":authority", http.host)):
        if expression and not compile_expression(expression).fullmatch(headers[name].encode(errors="replace")):
            return False
    for header in http.headers:
        try:
            wanted = "" if header.secret and secrets is None else header_value(header, secrets or {})
        except BadSecret:
            return False
        value = headers.get(header_name(header))
        if header.mismatch == HeaderMismatch.FAIL and (value is None or wanted not in ("", value)):
            return False
    return True
