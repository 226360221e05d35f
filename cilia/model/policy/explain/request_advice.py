"""Describes how a verdict depends on HTTP and TLS rules, and how a request differs from them."""

from collections.abc import Iterator
from dataclasses import replace

from msgspec import structs

from cilia.contracts.explanations import Criterion, Mismatch, MismatchKind
from cilia.contracts.http_requests import HttpRequest
from cilia.contracts.layer7 import HeaderMismatch, HttpRule, Layer7Rule
from cilia.contracts.names import display_key
from cilia.model.http.matching import Request, normalise_path
from cilia.model.http.path_patterns import ANY_QUERY, escape
from cilia.model.http.precedence import allows_tunnel, expects_tls
from cilia.model.policy.explain.clauses import Clause, ProxyRules, describe_header
from cilia.model.policy.explain.names import matches_any
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.explain.requests import allows, header_value, proxy_request, uses_tls, with_any_request
from cilia.model.policy.explain.side_verdict import SideVerdict
from cilia.model.policy.explain.summaries import matches


def request_mismatches(clause: Clause, request: HttpRequest, *, tls: bool) -> Iterator[Mismatch]:
    """Yield each field in which a request differs from a clause."""
    rule, http, name = clause.rule, clause.http, request.server_name
    if rule.server_names and not (name and matches_any(rule.server_names, name)):
        yield _mismatch(MismatchKind.SERVER_NAME, " or ".join(rule.server_names), name or "none")
    elif expects_tls(rule) != tls and (rule.http or not tls):
        yield _mismatch(MismatchKind.PROTOCOL, *(("plain HTTP", "TLS") if tls else ("TLS", "plain HTTP")))
    if not request.method or not rule.http:
        return
    if request.method == "CONNECT" and not allows_tunnel(http):
        yield _mismatch(
            MismatchKind.METHOD, "another method (CONNECT needs the empty rule, or one for only that method)", "CONNECT"
        )
    elif not matches(http.method, request.method):
        yield _mismatch(MismatchKind.METHOD, http.method, request.method)
    if not matches(http.path, path := request.path if rule.raw_paths else normalise_path(request.path)):
        hint = " (the query is a part of the path)" if matches(http.path, path.partition("?")[0]) else ""
        yield _mismatch(MismatchKind.PATH, http.path, path + hint)
    if not matches(http.host, request.host):
        yield _mismatch(MismatchKind.HOST, http.host, request.host or "none")
    plain = replace(proxy_request(request, tls=False), method="GET", path="/")
    for header in http.headers:
        if not allows(Layer7Rule(http=(HttpRule(headers=(header,)),)), plain):
            found = "none" if header_value(request, header.name) is None else "another value"
            yield _mismatch(MismatchKind.HEADER, describe_header(header), found)


def _mismatch(kind: MismatchKind, wanted: str, found: str) -> Mismatch:
    return Mismatch(Criterion.REQUEST, kind, wanted, found)


def suggest_rule(rules: ProxyRules, packet: Packet) -> Layer7Rule | None:
    """Return the narrowest rule for a packet's request, or None if it has none.

    It keeps the TLS fields of the connection's rules, because a rule that passed TLS through would
    lift all their HTTP rules.
    """
    request = packet.request
    if not isinstance(request, HttpRequest):
        return None
    connection = Request(server_name=request.server_name, tls=uses_tls(rules, request))
    like = next((rule for _, rule in rules if allows(with_any_request(rule), connection)), Layer7Rule())
    names = (request.server_name,) if request.server_name else ()
    if (names or request.is_tls) and not like.terminating:
        return Layer7Rule(server_names=names)
    path, mark, _ = (request.path if like.raw_paths else normalise_path(request.path)).partition("?")
    expression = "" if request.method == "CONNECT" else escape(path) + (mark and ANY_QUERY)
    http = HttpRule(escape(request.method), expression, escape(request.host))
    return structs.replace(like, http=(http,), server_names=names)


def request_notes(judged: SideVerdict, packet: Packet) -> Iterator[str]:
    """Yield what a user may not expect of one side's HTTP and TLS rules."""
    for path in judged.bypassed:
        yield (
            f"the HTTP or TLS rules of {display_key(path.policy)} {path.rule} do not apply, "
            "because the whole connection is allowed"
        )
    for path in judged.lifted_by[:1]:
        yield (
            f"the HTTP or TLS rules restrict nothing, because {display_key(path.policy)} {path.rule} allows the "
            "whole port; their TLS settings and header actions still apply"
        )
    request, verdict = packet.request, judged.request
    if verdict is None or not isinstance(request, HttpRequest):
        return
    if verdict.reason:
        yield verdict.reason
    if any(clause.rule.http for clause in verdict.clauses):
        if not request.method and not judged.lifted_by:
            yield "HTTP rules limit the requests of this connection; use --method and --path to explain a request"
        elif request.method and (normalised := verdict.forwarded.path) != request.path:
            yield f"the path is normalised to {normalised}"
    for clause in verdict.clauses[:1]:
        if secrets := ", ".join(sorted(map(str, clause.rule.secrets))):
            yield f"secrets are not read here, so the verdict assumes that these are valid: {secrets}"
        for header in clause.http.headers:
            if header.secret and header.mismatch not in (HeaderMismatch.FAIL, HeaderMismatch.LOG):
                yield (
                    f"the header {header.name} that the server receives depends on a secret, which is not read here; "
                    "an ingress rule that checks this header may give a different verdict"
                )
