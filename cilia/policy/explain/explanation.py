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
    NearRule,
    RulePath,
    Side,
    VerdictReason,
)
from cilia.contracts.protocols import protocol_name
from cilia.policy.engine.engine import Engine
from cilia.policy.engine.groups import lookup_in
from cilia.policy.engine.mapstate import NameLookup
from cilia.policy.engine.rules import Authentication, Rule, Spec
from cilia.policy.engine.selectors import selects
from cilia.policy.engine.service_peers import peers_of
from cilia.policy.explain.judgement import Judge
from cilia.policy.explain.mismatch import differ_from_lookup, differ_from_peers, differ_from_ports, differ_from_selector
from cilia.policy.explain.name_advice import advise_on_names
from cilia.policy.explain.names import read_name
from cilia.policy.explain.packet import Packet, read_port, read_query
from cilia.policy.explain.parties import Directory, Party, UnknownParty, find_parties
from cilia.policy.explain.suggestion import allow_policy

MAX_NEAR: Final = 3
SUBJECT_WEIGHT: Final = 2
"""A policy for somebody else is less likely what its author meant than a rule for another peer or
port.
"""
NOBODY_WEIGHT: Final = 1_000
"""A rule that names nobody isolates, and is no attempt to allow something."""


def explain_flow(engine: Engine, request: ExplainFlow, directory: Directory) -> Explained:
    """Explain what a request asks about.

    Raises:
        UnknownParty, BadPort, BadName: A party, the port or a name is invalid.
    """
    source, destination = find_parties(engine, request.source, request.destination, directory)
    port, protocol = read_port(request.port)
    number = destination.number(port, protocol)
    if number is None:
        raise UnknownParty(port, f"is not a named port of {destination.name}, or has several numbers there")
    names = {*destination.names, *(read_name("fqdn", each) for each in request.names)}
    packet = Packet(protocol, number, read_query(request.query, protocol))
    return explain(Judge(engine), source, replace(destination, names=tuple(sorted(names))), packet)


def explain(judge: Judge, source: Party, destination: Party, packet: Packet) -> Explained:
    """Explain a flow on both sides."""
    egress = explain_side(judge, source, destination, packet, egress=True)
    ingress = explain_side(judge, destination, source, packet, egress=False)
    return Explained(
        source.name,
        destination.name,
        protocol_name(packet.protocol),
        packet.port,
        egress.allowed and ingress.allowed,
        advise_on_names(judge, egress, source, destination, packet),
        ingress,
        names=destination.names,
        query=packet.query,
    )


def explain_side(judge: Judge, subject: Party, peer: Party, packet: Packet, *, egress: bool) -> Side:
    """Explain what the policies of one end say."""
    judged = judge.judge_side(subject, peer, packet, egress=egress)
    side = Side(
        Direction.of(egress),
        subject.name,
        judged.allowed,
        judged.because,
        judged.rules,
        judged.isolated_by,
        audited=judged.audited,
        services=_services(judge, subject, peer, judged.rules),
        authentication=_authentication(judge, subject, judged.rules),
    )
    if judged.allowed or judged.rules or judged.because is VerdictReason.PROHIBITED:
        return side
    return structs.replace(
        side,
        nearest=tuple(_nearest(judge, subject, peer, packet, egress=egress)),
        suggestion=allow_policy(subject, peer, packet, egress=egress, home=judge.engine.home),
    )


def _authentication(judge: Judge, subject: Party, deciding: Sequence[RulePath]) -> str:
    """Return the strictest mode of the deciding rules; empty if a plain deny rule is among them."""
    modes = {(rule.deny, rule.authentication) for path, rule in judge.applying(subject).rules if path in deciding}
    if (True, Authentication.DISABLED) in modes:
        return ""
    if (True, Authentication.ALWAYS_FAIL) in modes:
        return Authentication.ALWAYS_FAIL.value
    return Authentication.REQUIRED.value if (False, Authentication.REQUIRED) in modes else ""


def _services(judge: Judge, subject: Party, peer: Party, deciding: Sequence[RulePath]) -> tuple[str, ...]:
    """Return the services by which some rules mean a peer."""
    index = judge.engine.services
    found = {
        service
        for path, rule in judge.applying(subject).rules
        if path in deciding
        for service in index.find(rule.services)
        if any(selects(each, peer.peer) for each in peers_of(index.parts_of(service), deny=rule.deny))
    }
    return tuple(sorted(found))


def _specs(engine: Engine) -> Iterator[tuple[str, Spec]]:
    for key, policy in sorted(engine.policies.items()):
        for spec in policy.specs:
            yield key, spec


def _lookup(rule: Rule, subject: Party, peer: Party) -> NameLookup:
    """Return where a rule looks port names up: at the destination."""
    return lookup_in((peer if rule.egress else subject).peer.ports)


def _nearest(judge: Judge, subject: Party, peer: Party, packet: Packet, *, egress: bool) -> list[NearRule]:
    """Return the allow rules that come nearest to matching, the nearest first."""
    found: list[tuple[int, str, str, NearRule]] = []
    unlearnt = [name for name in peer.names if not judge.can_learn(subject, name)]
    for key, spec in _specs(judge.engine):
        of_subject = differ_from_selector(spec.subject, subject, Criterion.SUBJECT)
        for rule in spec.rules:
            if rule.deny or rule.egress != egress:
                continue
            of_flow = (*_differ(rule, subject, peer, packet), *differ_from_lookup(rule, packet, unlearnt))
            names_nobody = rule.peers == () and not rule.services and not rule.fqdns
            weight = SUBJECT_WEIGHT * len(of_subject) + len(of_flow) + (NOBODY_WEIGHT if names_nobody else 0)
            found.append((weight, key, rule.path, NearRule(key, rule.path, (*of_subject, *of_flow))))
    return [near for *_, near in sorted(found, key=lambda item: item[:3])[:MAX_NEAR]]


def _differ(rule: Rule, subject: Party, peer: Party, packet: Packet) -> tuple[Mismatch, ...]:
    ports = differ_from_ports(rule, packet, _lookup(rule, subject, peer))
    return (*differ_from_peers(rule, peer), *ports)
