"""Decides which recorded flows a generated policy allows by ``toFQDNs``, and which DNS queries it
must allow for that.

The result is also a list of flows. That list is used both to generate the policies and to verify
them.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from enum import StrEnum

from msgspec import structs

from cilia.contracts.flows import PolicyVerdict
from cilia.contracts.identities import Reserved
from cilia.contracts.tables import DNS_PROTOCOLS
from cilia.model.dns.patterns import EVERY_NAME
from cilia.model.dns.resolv_conf import DNS_PORT
from cilia.model.policy.explain.names import is_name, matches_any
from cilia.model.policy.explain.packet import Packet
from cilia.model.policy.observed.flows import ObservedFlow
from cilia.model.policy.observed.proposal import Selection, WorkloadFilter, selection_of

ServerKey = tuple[tuple[str, ...], str, int]
"""Labels, address and port of a destination."""


class DnsRules(StrEnum):
    """The queries that generated DNS rules allow."""

    RECORDED = "recorded"
    ANY = "any"
    NONE = "none"
    """No DNS rule is generated, and all external destinations are allowed by address."""


def plan_lookups(flows: Sequence[ObservedFlow], wanted: WorkloadFilter, rules: DnsRules) -> list[ObservedFlow]:
    """Return the flows to generate policies from.

    An allowed flow keeps its names only if ``toFQDNs`` can allow it, and the allowed queries are
    exactly those that the DNS rules must list.
    """
    by_source: dict[Selection, list[ObservedFlow]] = {}
    planned: list[ObservedFlow] = []
    for flow in flows:
        if rules is not DnsRules.NONE and wanted.admits(flow.source):
            by_source.setdefault(selection_of(flow.source, every_label=False), []).append(flow)
        elif not flow.packet.query:
            planned.append(_with_dns_names(flow, ()))
    return planned + [flow for group in by_source.values() for flow in _plan_group(group, rules)]


def _plan_group(flows: Sequence[ObservedFlow], rules: DnsRules) -> Iterator[ObservedFlow]:
    """Yield the flows of sources that share a policy."""
    queries = [flow for flow in flows if flow.packet.query]
    connections = [flow for flow in flows if not flow.packet.query]
    verdicts = {(flow.source.labels, _server_key(flow), flow.packet.protocol): flow.verdict for flow in connections}
    servers = {
        (flow.source.labels, _server_key(flow)): _with_dns_names(flow, ())
        for flow in flows
        if flow.packet.protocol in DNS_PROTOCOLS
        and (flow.packet.query or flow.packet.port == DNS_PORT)
        and verdicts.get((flow.source.labels, _server_key(flow), flow.packet.protocol), flow.verdict)
        is PolicyVerdict.ALLOWED
    }
    denied = {(name, flow.packet) for flow in connections if not flow.passed for name in flow.destination.names}
    clients, names = {labels for labels, _ in servers}, set[str]()
    for flow in connections:
        if flow.verdict is PolicyVerdict.ALLOWED:
            by_name = flow.source.labels in clients and (flow.source.labels, _server_key(flow)) not in servers
            usable = _usable_names(flow, denied) if by_name else ()
            names.update(usable)
            yield _with_dns_names(flow, usable)
        else:
            yield flow
    refused = [flow for flow in queries if not flow.passed and rules is DnsRules.RECORDED]
    yield from refused
    patterns = _dns_patterns(queries, names) if queries and rules is DnsRules.RECORDED else [EVERY_NAME]
    for key, flow in servers.items() if names or refused else ():
        for protocol in DNS_PROTOCOLS:  # a resolver repeats a query over TCP if the answer is large
            allowed = replace(flow, packet=Packet(protocol, flow.packet.port), verdict=PolicyVerdict.ALLOWED)
            if (*key, protocol) not in verdicts:
                yield allowed
            if verdicts.get((*key, protocol), allowed.verdict) is PolicyVerdict.ALLOWED:
                yield from (replace(allowed, packet=replace(allowed.packet, query=each)) for each in patterns)


def _dns_patterns(queries: Sequence[ObservedFlow], names: set[str]) -> list[str]:
    """Return the names for a DNS rule. All servers get them, because a resolver may ask any."""
    found = names | {flow.packet.query for flow in queries if flow.verdict is PolicyVerdict.ALLOWED}
    wildcards = [each for each in found if "*" in each]
    if EVERY_NAME in wildcards:
        return [EVERY_NAME]
    return sorted(each for each in found if "*" in each or not matches_any(wildcards, each))


def _usable_names(flow: ObservedFlow, denied: set[tuple[str, Packet]]) -> tuple[str, ...]:
    """Return the names to allow. A denied name can share an address with an allowed name."""
    if Reserved.KUBE_APISERVER.label in flow.destination.labels:
        return ()
    names = tuple(each for each in flow.destination.names if is_name(each) and "?" not in each)
    return tuple(each for each in names if (each, flow.packet) not in denied) or names


def _server_key(flow: ObservedFlow) -> ServerKey:
    return flow.destination.labels, flow.destination.address, flow.packet.port


def _with_dns_names(flow: ObservedFlow, names: tuple[str, ...]) -> ObservedFlow:
    if names == flow.destination.names:
        return flow
    return replace(flow, destination=structs.replace(flow.destination, names=names))
