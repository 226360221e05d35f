"""Explains verdicts directly from the rules, without using policy map entries.

It can therefore name every deciding rule, or report what is missing if none matches. It must always
agree with the map entries, so the two implementations cross-check each other.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from msgspec import structs

from cilia.contracts.direction import Direction
from cilia.contracts.explanations import (
    Criterion,
    Explained,
    ExplainFlow,
    Mismatch,
    MismatchKind,
    NearRule,
    RulePath,
    Side,
    VerdictReason,
)
from cilia.contracts.gateway_denials import is_admission_key
from cilia.contracts.http_requests import HttpRequest
from cilia.contracts.layer7 import HeaderMismatch, HttpRule, Layer7Rule
from cilia.contracts.names import display_key
from cilia.contracts.networks import is_network_key
from cilia.contracts.protocols import protocol_name
from cilia.model.http.matching import Request, normalise_path
from cilia.model.http.path_patterns import ANY_QUERY, escape
from cilia.model.http.precedence import allows_tunnel, expects_tls
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.gateway_egress import Access, Destination, egress_rules, find_access, is_gateway
from cilia.model.policy.engine.mapstate import NameLookup, lookup_in
from cilia.model.policy.engine.rules import Authentication, Rule, Tier
from cilia.model.policy.engine.selectors import selects
from cilia.model.policy.engine.service_peers import peers_of
from cilia.model.policy.explain.clauses import Clause, ProxyRules, clauses_of, describe_clause, describe_header
from cilia.model.policy.explain.evaluation import Evaluator
from cilia.model.policy.explain.flow_ends import Directory, FlowEnd, UnknownPeer, resolve_ends
from cilia.model.policy.explain.mismatch import dns_mismatches, peer_mismatches, port_mismatches, selector_mismatches
from cilia.model.policy.explain.name_advice import advise_on_names
from cilia.model.policy.explain.names import matches_any, read_name
from cilia.model.policy.explain.packet import Packet, read_port, read_query
from cilia.model.policy.explain.request_input import read_request
from cilia.model.policy.explain.requests import allows, header_value, proxy_request, uses_tls, with_any_request
from cilia.model.policy.explain.side_verdict import SideVerdict
from cilia.model.policy.explain.suggestion import allow_policy
from cilia.model.policy.explain.summaries import matches

MAX_NEAR_RULES: Final = 3
MAX_CLAUSES: Final = 20
SUBJECT_WEIGHT: Final = 2
"""Ranks near misses: a policy for other pods is less likely to be the intended one than a rule for
another peer or port.
"""
_UNRESTRICTED: Final = Access(connects=1, allowed=1)
NO_PEER_WEIGHT: Final = 1_000
"""Ranks a rule without any peer last, because its purpose is to isolate, not to allow."""


def explain_flow(engine: Engine, request: ExplainFlow, directory: Directory) -> Explained:
    """Explain the flow that a request describes.

    Raises:
        UnknownPeer, BadPort, BadName, BadRequest: A part of the flow is invalid.
    """
    flow = read_flow(engine, request, directory)
    return explain(Evaluator(engine, audited=request.audited, is_unencrypted=request.is_unencrypted), *flow)


def read_flow(engine: Engine, request: ExplainFlow, directory: Directory) -> tuple[FlowEnd, FlowEnd, Packet]:
    """Return the source, the destination and the packet that a request describes."""
    source, destination = resolve_ends(engine, request.source, request.destination, directory)
    port, protocol = read_port(request.port)
    number = destination.number(port, protocol)
    if number is None:
        raise UnknownPeer(port, f"is not a named port of {destination.name}, or maps to several port numbers")
    names = {*destination.names, *(read_name("fqdn", each) for each in request.names)}
    http = read_request(request.request, protocol, request.query)
    packet = Packet(protocol, number, read_query(request.query, protocol), http)
    return source, replace(destination, names=tuple(sorted(names))), packet


def explain(evaluator: Evaluator, source: FlowEnd, destination: FlowEnd, packet: Packet) -> Explained:
    """Explain a flow on both sides."""
    egress = explain_side(evaluator, source, destination, packet, egress=True)
    forwarded, layer7 = packet, None
    if packet.request:
        evaluated = evaluator.evaluate_side(source, destination, packet, egress=True)
        forwarded, layer7 = evaluated.forwarded(packet), suggest_rule(evaluated.proxied, packet)
    ingress = explain_side(evaluator, destination, source, forwarded, egress=False)
    return Explained(
        source.name,
        destination.name,
        protocol_name(packet.protocol),
        packet.port,
        egress.allowed and ingress.allowed,
        advise_on_names(evaluator, egress, source, destination, packet, layer7=layer7),
        ingress,
        names=destination.names,
        query=packet.query,
        request=str(packet.request or ""),
    )


def explain_side(evaluator: Evaluator, subject: FlowEnd, peer: FlowEnd, packet: Packet, *, egress: bool) -> Side:
    """Explain the verdict of the source's egress policies or the destination's ingress policies."""
    evaluated = evaluator.evaluate_side(subject, peer, packet, egress=egress)
    clauses = evaluated.request.clauses if evaluated.request else clauses_of(evaluated.proxied)
    more = [f"{len(clauses) - MAX_CLAUSES} more HTTP or TLS rules are not shown"] if len(clauses) > MAX_CLAUSES else []
    if any(is_network_key(each.policy) for each in evaluated.rules):
        more.append(f"{peer.name} is on none of the Docker networks of {subject.name}")
    elif peer.peer.cluster and peer.peer.is_unknown and not evaluated.allowed and evaluated.rules:
        more.append("the remote pod's labels are unknown, so every deny rule that could select it applies")
    more += _family_notes(evaluator, subject, peer, packet) if egress and evaluated.tiers else ()
    access = _find_access(evaluator.engine, subject, peer, packet) if egress else _UNRESTRICTED
    more += _gateway_notes(evaluated, access) if is_gateway(peer.peer) and not peer.peer.cluster else ()
    authenticating = (*evaluated.rules, *(path for path, _ in evaluated.proxied)) if evaluated.rules else ()
    if any(each.path in evaluated.rules and each.tier == Tier.ADMIN for each in evaluated.tiers):
        authenticating = ()
    side = Side(
        Direction.of(egress),
        subject.name,
        evaluated.allowed,
        evaluated.because,
        evaluated.rules,
        evaluated.isolated_by,
        audited=evaluated.audited,
        services=_find_services(evaluator, subject, peer, evaluated.rules),
        authentication=_auth_mode(evaluator, subject, authenticating),
        notes=(*more, *request_notes(evaluated, packet)),
        is_proxied=bool(evaluated.proxied),
        clauses=tuple(each.describe() for each in clauses[:MAX_CLAUSES]),
        assumption=evaluated.assumption,
        secrets=_needed_secrets(evaluated),
        tiers=evaluated.tiers,
        is_denied_explicitly=bool(access.denied),
        names_gateway=bool(access.named),
        needs_named_gateway=not access.allowed,
    )
    is_final = evaluated.rules and not evaluated.reaches_baseline
    if evaluated.allowed or is_final or evaluated.because in (VerdictReason.PROHIBITED, VerdictReason.REFUSED):
        return side
    layer7 = suggest_rule(evaluated.proxied, packet)
    return structs.replace(
        side,
        nearest=tuple(
            _nearest_clauses(evaluated.proxied, packet) or _nearest(evaluator, subject, peer, packet, egress=egress)
        ),
        suggestion=allow_policy(subject, peer, packet, egress=egress, home=evaluator.engine.home, layer7=layer7),
    )


def _find_access(engine: Engine, client: FlowEnd, server: FlowEnd, packet: Packet) -> Access:
    destination = Destination(server.peer, packet.protocol, packet.port, server.ip_version)
    return find_access(egress_rules(engine, client.peer), destination) if client.is_subject else _UNRESTRICTED


def _gateway_notes(evaluated: SideVerdict, access: Access) -> Iterator[str]:
    """Say how the client's egress policy applies to the backends of the gateway that it calls."""
    if access.allowed or access.denied:
        return
    if not evaluated.allowed:
        yield "in a running cluster, a rule for one of the gateway's backends also allows the connection"
    elif not access.named:
        yield "no rule names the gateway, so each request needs a rule for its backend; see 'cilia gateway explain'"


def _family_notes(evaluator: Evaluator, subject: FlowEnd, peer: FlowEnd, packet: Packet) -> tuple[str, ...]:
    """Say so if ``networks`` gives a dual-stack pod another verdict in the other address family."""
    ipv4, ipv6 = (
        "allowed"
        if evaluator.evaluate_side(subject, replace(peer, ip_version=each), packet, egress=True).allowed
        else "denied"
        for each in (4, 6)
    )
    if ipv4 == ipv6 or not any(each.version == 6 for each in subject.peer.prefixes):
        return ()
    return (f"IPv4 is {ipv4} and IPv6 is {ipv6}, because a prefix in networks matches only its own family",)


def _needed_secrets(evaluated: SideVerdict) -> tuple[str, ...]:
    """Return the secrets without which Envoy forwards nothing of a request or a connection."""
    found = {each.secret for each in evaluated.request.tls} if evaluated.request else set()
    clauses = evaluated.request.clauses if evaluated.request else clauses_of(evaluated.proxied)
    if clauses and evaluated.denies_unmatched:
        needs = (
            {each.secret for each in (clause.rule.terminating, clause.rule.originating) if each}
            | {each.secret for each in clause.http.headers if each.secret and not each.value}
            for clause in clauses
        )
        found |= set.intersection(*needs)
    return tuple(sorted(map(str, found)))


def _auth_mode(evaluator: Evaluator, subject: FlowEnd, deciding: Sequence[RulePath]) -> str:
    """Return the strictest mode of the deciding rules; empty if a plain deny rule is among them."""
    modes = {(rule.deny, rule.authentication) for path, rule in evaluator.rules_for(subject).rules if path in deciding}
    if (True, Authentication.DISABLED) in modes:
        return ""
    if (True, Authentication.ALWAYS_FAIL) in modes:
        return Authentication.ALWAYS_FAIL.value
    return Authentication.REQUIRED.value if (False, Authentication.REQUIRED) in modes else ""


def _find_services(judge: Evaluator, subject: FlowEnd, peer: FlowEnd, deciding: Sequence[RulePath]) -> tuple[str, ...]:
    """Return the Services through which the deciding rules match a peer."""
    index = judge.engine.services
    found = {
        service
        for path, rule in judge.rules_for(subject).rules
        if path in deciding
        for service in index.find(rule.services)
        if any(selects(each, peer.peer) for each in peers_of(index.parts_of(service), deny=rule.deny))
    }
    return tuple(sorted(found))


def _port_lookup(rule: Rule, subject: FlowEnd, peer: FlowEnd) -> NameLookup:
    """Return the lookup for a rule's named ports, which are resolved at the destination."""
    return lookup_in((peer if rule.egress else subject).peer.ports)


def _nearest(evaluator: Evaluator, subject: FlowEnd, peer: FlowEnd, packet: Packet, *, egress: bool) -> list[NearRule]:
    """Return the allow rules that come nearest to matching, the nearest first."""
    found: list[tuple[int, str, str, NearRule]] = []
    unlearnt = [name for name in peer.names if not evaluator.can_resolve(subject, name)]
    for key, spec in (each for each in evaluator.specs if not is_admission_key(each[0])):
        of_subject = selector_mismatches(spec.subject, subject, Criterion.SUBJECT)
        for rule in spec.rules:
            if rule.deny or spec.tier or rule.egress != egress:
                continue
            of_flow = (*_mismatches(rule, subject, peer, packet), *dns_mismatches(rule, packet, unlearnt))
            names_nobody = rule.peers == () and not rule.services and not rule.fqdns
            weight = SUBJECT_WEIGHT * len(of_subject) + len(of_flow) + (NO_PEER_WEIGHT if names_nobody else 0)
            clauses = _nearest_clauses(((RulePath(key, rule.path), rule.layer7),), packet) if rule.layer7 else []
            near = clauses[0] if clauses else NearRule(key, rule.path, ())
            mismatches = (*of_subject, *of_flow, *near.mismatches)
            found.append((weight + len(near.mismatches), key, rule.path, structs.replace(near, mismatches=mismatches)))
    return [near for *_, near in sorted(found, key=lambda item: item[:3])[:MAX_NEAR_RULES]]


def _nearest_clauses(rules: ProxyRules, packet: Packet) -> list[NearRule]:
    """Return the clauses from which a request differs least. A clause for its path comes first."""
    if not isinstance(request := packet.request, HttpRequest):
        return []
    tls, found = uses_tls(rules, request), list[NearRule]()
    for each in clauses_of(rules):
        mismatches = tuple(request_mismatches(each, request, tls=tls))
        found.append(NearRule(each.path.policy, each.path.rule, mismatches, describe_clause(each.rule)))
    found.sort(key=lambda near: (any(each.kind is MismatchKind.PATH for each in near.mismatches), len(near.mismatches)))
    return found[:MAX_NEAR_RULES]


def _mismatches(rule: Rule, subject: FlowEnd, peer: FlowEnd, packet: Packet) -> tuple[Mismatch, ...]:
    ports = port_mismatches(rule, packet, _port_lookup(rule, subject, peer))
    return (*peer_mismatches(rule, peer), *ports)


# Describes how a verdict depends on HTTP and TLS rules, and how a request differs from them.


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
