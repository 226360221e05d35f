"""Adds DNS advice to the explanation of an egress verdict: why ``toFQDNs`` did not match, and which
DNS rule is missing.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec import structs

from cilia.contracts.explanations import Side, VerdictReason
from cilia.contracts.labels import NAMESPACE
from cilia.contracts.layer7 import Layer7Rule
from cilia.contracts.names import display_key
from cilia.contracts.protocols import IpProtocol
from cilia.model.dns.resolv_conf import DNS_PORT
from cilia.model.policy.engine.rules import Operator, PortRange, Requirement, Rule, Selector
from cilia.model.policy.explain.evaluation import Evaluator
from cilia.model.policy.explain.flow_ends import FlowEnd, end_of_identity
from cilia.model.policy.explain.names import matches_any, without_search_suffix
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.explain.suggestion import DnsServer, allow_policy
from cilia.model.policy.explain.tiers import path_of

MAX_SERVERS: Final = 4
KUBE_DNS: Final = Selector(
    (
        Requirement("k8s", NAMESPACE, Operator.IN, ("kube-system",)),
        Requirement("k8s", "k8s-app", Operator.IN, ("kube-dns",)),
    )
)


def advise_on_names(
    judge: Evaluator, side: Side, subject: FlowEnd, peer: FlowEnd, packet: Packet, *, layer7: Layer7Rule | None = None
) -> Side:
    """Return the explanation of a flow's egress side, with what concerns names.

    Args:
        layer7: The HTTP or TLS rule of a suggested policy.
    """
    rules = [rule for _, rule in judge.rules_for(subject).rules if rule.egress] if subject.is_subject else []
    notes = [*side.notes, *_assumptions(judge, side, subject, peer, packet)] if rules else []
    if side.tiers:
        notes = [*(notes or side.notes), *_tier_assumptions(judge, side, subject, peer, packet)]
        has_names = judge.rules_for(subject).has_domain_names or any(rule.fqdns for rule in rules)
        is_unnamed = peer.is_external and peer.address is not None and not peer.names
        if has_names and is_unnamed and not packet.query and (side.audited or not side.allowed):
            notes.append(f"no name is known for {peer.name}, so no rule matches by name; use --fqdn NAME to give one")
            return structs.replace(side, notes=tuple(notes), needs_names=True)
    is_baseline_deny = side.rules and side.suggestion
    if not (is_baseline_deny or side.because in (VerdictReason.DEFAULT_DENY, VerdictReason.CLOSED)) or packet.query:
        return structs.replace(side, notes=tuple(notes))
    patterns = [each for rule in rules for each in rule.fqdns]
    if patterns:
        notes += _explain_fqdn_miss(patterns, peer)
    if peer.is_external and (names := [each for each in peer.names if "?" not in each]):
        name = max(names, key=lambda each: matches_any(patterns, each))
        servers: list[DnsServer] = []
        if not judge.can_resolve(subject, name):
            servers = _find_servers(judge, rules)
            lack = f"no DNS rule that allows {name}" if any(rule.dns for rule in rules) else "no DNS rule (rules.dns)"
            notes.append(f"{subject.name} has {lack}; toFQDNs allows only addresses resolved through a DNS rule")
        if side.suggestion:
            home = judge.engine.home
            suggestion = allow_policy(
                subject, peer, packet, egress=True, home=home, name=name, servers=servers, layer7=layer7
            )
            side = structs.replace(side, suggestion=suggestion)
            if any(each.party is None for each in servers):
                notes.append("the suggested DNS rule trusts every server; add the pod's DNS server as its peer")
    needs_names = bool(patterns) and peer.is_external and peer.address is not None and not peer.names
    if needs_names:
        notes.append(f"no name is known for {peer.name}, so toFQDNs does not apply; use --fqdn NAME to give a name")
    return structs.replace(side, notes=tuple(notes), needs_names=needs_names)


def _assumptions(evaluator: Evaluator, side: Side, subject: FlowEnd, peer: FlowEnd, packet: Packet) -> Iterator[str]:
    """Yield the limits of a verdict that is given without the address or without the query."""
    rules = evaluator.rules_for(subject).rules
    if peer.names and peer.is_external and peer.address is None:
        by_address = (
            path for path, rule in rules if rule.egress and rule.prefixes and evaluator.has_port(rule, peer, packet)
        )
        if path := next(by_address, None):
            yield (
                f"the address of {peer.name} is unknown, but {display_key(path.policy)} {path.rule} depends on it; "
                f"explain the flow to the address with --fqdn {peer.name}"
            )
    deciding = [rule for path, rule in rules if path in side.rules and evaluator.has_port(rule, peer, packet)]
    if deciding and not packet.query and all(rule.dns and "*" not in rule.dns for rule in deciding):
        yield "a DNS rule limits the names that may be queried; --query NAME explains one query"
    if packet.query and side.allowed and not evaluator.learns_from(subject, peer, packet):
        yield "no DNS rule covers this server and port, so toFQDNs does not allow the addresses in the answer"


def _tier_assumptions(
    evaluator: Evaluator, side: Side, subject: FlowEnd, peer: FlowEnd, packet: Packet
) -> Iterator[str]:
    has_names = evaluator.rules_for(subject).has_domain_names
    if has_names and packet.query and side.allowed and not evaluator.is_admin_resolver(subject, peer, packet):
        yield f"the answers of {peer.name} do not count for domainNames, because no Admin rule names it as a resolver"
    tiered = evaluator.rules_for(subject).tiered if peer.names and peer.is_external else ()
    if any(step.names and path_of(step) in side.rules for step, _ in tiered):
        yield (
            f"domainNames matches only after {subject.name} has looked the name up at the cluster's DNS, "
            "at its node, or at a resolver that an Admin rule names"
        )
    if peer.address is None and any(each.prefixlen for _, rule in tiered for each in rule.prefixes):
        yield f"a rule with networks may match the address of {peer.name}; explain the flow to it with --fqdn {peer.name}"


def _explain_fqdn_miss(patterns: Sequence[str], peer: FlowEnd) -> Iterator[str]:
    """Yield the usual reasons why ``toFQDNs`` misses a destination that it seems to name."""
    if peer.names and not peer.is_external:
        yield f"toFQDNs applies only to external addresses, and {peer.name} is not one"
    elif peer.names and not any(matches_any(patterns, each) for each in peer.names):
        if name := next((each for each in peer.names if matches_any(patterns, without_search_suffix(each))), ""):
            yield (
                f"the server answered the search-list query {name}, as CoreDNS' autopath does, so the rule for "
                f"{without_search_suffix(name)} does not apply; allow the longer name, or turn autopath off"
            )
        else:
            yield "toFQDNs must match the name that the pod queries; a rule for the target of a CNAME allows nothing"


def _find_servers(evaluator: Evaluator, rules: Sequence[Rule]) -> list[DnsServer]:
    """Guess the subject's DNS servers: the peers of its rules for DNS, or else kube-dns."""
    engine = evaluator.engine
    found = {
        (identity, port.first)
        for rule in rules
        for port in (() if rule.deny else rule.ports or ())
        if isinstance(port, PortRange) and (rule.dns or port == PortRange(IpProtocol.UDP, DNS_PORT, DNS_PORT))
        for selector in rule.peers or ()
        for identity in engine.select(selector)
    }
    if not 0 < len(found) <= MAX_SERVERS:
        found = {(identity, DNS_PORT) for identity in engine.select(KUBE_DNS)}
    servers = [DnsServer(end_of_identity(engine, identity, "DNS"), port) for identity, port in sorted(found)]
    return servers or [DnsServer(None, DNS_PORT)]
