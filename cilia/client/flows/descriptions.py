"""Formats a flow as text: source, destination, packet, verdict and reason. No I/O."""

from datetime import datetime
from typing import Final

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import TLS, DnsDetails, Flow, FlowVerdict, Totals
from cilia.contracts.identities import Reserved
from cilia.contracts.kernel_drops import KernelDrop
from cilia.contracts.names import in_cluster
from cilia.contracts.protocols import ICMP_ANSWERS, TRANSPORTS, protocol_number
from cilia.contracts.tables import policy_name
from cilia.flows.hubble.events import events_of
from cilia.flows.hubble.headers import describe_egress
from cilia.flows.hubble.http import http_summary
from cilia.flows.selection import FlowEnd, ends_of
from cilia.flows.traffic import entity_of
from cilia.model.dns.message import Rcode

DEFAULT_DENY: Final = "policy-denied"
RULE_DENY: Final = "denied-by-rule"
AUTH_REQUIRED: Final = "auth-required"
SHOWN_ADDRESSES: Final = 4
_HOPS: Final = {"proxy": " (to the proxy)", "reset": " (connection reset)"}
_ENTITIES: Final = {each.value: each.label.removeprefix("reserved:") for each in Reserved}
_RCODES: Final = {each.value: each.name for each in Rcode}
_ICMP_NAMES: Final = {
    4: {0: "echo reply", 3: "unreachable", 8: "echo", 11: "time exceeded", 12: "parameter problem"},
    6: {1: "unreachable", 2: "too big", 3: "time exceeded", 4: "parameter problem", 128: "echo", 129: "echo reply"},
}


def format_clock(flow: Flow | KernelDrop) -> str:
    """Return the local time of a flow, to the millisecond."""
    return datetime.fromtimestamp(flow.time_ns / 1e9).strftime("%H:%M:%S.%f")[:-3]


def describe_flow(flow: Flow) -> str:
    """Return a flow as one line. The client comes first, so the arrow of a reply points left."""
    first, second = (describe_peer(flow, end) for end in by_role(flow))
    if flow.frontend:
        second += f" via {describe_service(flow)}"
    if flow.egress_gateway:
        second += f" via {describe_egress(flow)}"
    seen = f"{format_clock(flow)} {flow.node}".strip()
    line = f"{seen}: {first} {'<-' if flow.is_reply else '->'} {second} {describe_packet(flow)}"
    return f"{line} {describe_verdict(flow)}{_HOPS.get(flow.next_hop, '')}{' (encrypted)' if flow.encrypted else ''}"


def describe_peer(flow: Flow, end: FlowEnd) -> str:
    """Return a source or destination with its port. An address is followed by its entity."""
    name, entity = peer_name(end), entity_of(end.labels)
    if end.names:
        name, entity = ",".join(end.names), end.address
    if flow.protocol.upper() in TRANSPORTS:
        name = with_port(name, end.port)
    return f"{name} ({entity})" if entity and end.address and not end.pod else name


def describe_service(flow: Flow) -> str:
    """Return the Service and frontend that the client called; empty if it called no Service."""
    frontend = with_port(flow.frontend, flow.frontend_port)
    return f"{flow.service} ({frontend})" if flow.service else frontend


def peer_name(end: FlowEnd) -> str:
    """Return a source or destination in the form that ``cilia policy explain`` accepts."""
    return in_cluster(end.cluster, end.pod) or end.address or entity_of(end.labels) or str(end.identity or "unknown")


def client_name(flow: Flow) -> str:
    """Return the client for ``cilia policy explain``. After SNAT, only its identity is known."""
    client, _ = by_role(flow)
    if not flow.is_client_translated:
        return peer_name(client)
    return _ENTITIES.get(client.identity, str(client.identity))


def with_port(name: str, port: int) -> str:
    """Return a name or an address with a port, if there is one."""
    if not port:
        return name
    return f"[{name}]:{port}" if ":" in name else f"{name}:{port}"


def by_role(flow: Flow) -> tuple[FlowEnd, FlowEnd]:
    """Return the client and the server of a flow."""
    source, destination = ends_of(flow)
    return (destination, source) if flow.is_reply else (source, destination)


def describe_packet(flow: Flow) -> str:
    """Return the kind of a packet."""
    if flow.http:
        return http_summary(flow.http, is_response=flow.is_reply)
    if flow.dns:
        return _describe_dns(flow.dns, is_answer=flow.is_reply)
    protocol, types = flow.protocol.upper(), _ICMP_NAMES[flow.family]
    if flow.icmp_error:
        return f"ICMP error '{types.get(flow.icmp_error, flow.icmp_error)}' about {protocol}"
    if protocol.startswith("ICMP"):
        return f"{protocol} {types.get(flow.destination_port, f'type {flow.destination_port}')}"
    return " ".join(filter(None, (protocol, ",".join(flow.flags), "reply" if flow.is_reply else "")))


def rcode_name(rcode: int) -> str:
    """Return the name of a DNS response code, such as ``NXDOMAIN``."""
    return _RCODES.get(rcode, f"rcode {rcode}")


def _describe_dns(dns: DnsDetails, *, is_answer: bool) -> str:
    if not is_answer:
        return f"DNS query {dns.query} {dns.qtype}".rstrip()
    more = ",..." if dns.is_partial or len(dns.ips) > SHOWN_ADDRESSES else ""
    result = ",".join(dict.fromkeys(dns.rrtypes)) or "no records"
    if dns.rcode:
        result = rcode_name(dns.rcode)
    elif dns.ips:
        result = f"{','.join(dns.ips[:SHOWN_ADDRESSES])}{more} TTL {dns.ttl}"
    alias = f"CNAME {dns.cnames[-1]} " if dns.cnames else ""
    return f"DNS answer {dns.query} {dns.qtype}: {alias}{result} ({dns.latency_us / 1000:.1f} ms)"


def _describe_expiry(flow: Flow) -> str:
    if not flow.expired_name:
        return ""
    return f"; {flow.expired_name} expired at {datetime.fromtimestamp(flow.names_expired_ns / 1e9):%Y-%m-%d %H:%M:%S}"


def _describe_audit(flow: Flow) -> str:
    """Return the sides that would deny a flow, each with its policies."""
    sides = []
    for event in events_of(flow):
        if event.verdict is FlowVerdict.AUDIT:
            policies = ", ".join(map(policy_name, event.isolated_by or (event.policy,)))
            sides.append(f" at {event.direction}" + (f" ({policies})" if policies else ""))
    return " and".join(sides)


def describe_verdict(flow: Flow) -> str:
    """Return a packet's verdict, side and cause; for a connection record, return its counters."""
    if flow.totals is not None:
        return _describe_totals(flow.totals)
    if flow.verdict is FlowVerdict.AUDIT and not (flow.http and flow.policy):
        return "AUDIT: policy would deny it" + _describe_audit(flow) + _describe_expiry(flow)
    if flow.direction is None or (flow.http and flow.is_reply):
        verdict = "RELATED" if flow.icmp_error and not flow.reason else flow.verdict.upper()
        return f"{verdict}: {flow.reason}" if flow.reason else verdict
    subject = peer_name(by_role(flow)[flow.direction is Direction.INGRESS])
    return f"{flow.verdict.upper()} at {flow.direction} of {subject}: {describe_cause(flow)}"


def _describe_totals(totals: Totals) -> str:
    state = f"{'ENDED after' if totals.has_ended else 'OPEN for'} {totals.duration_ms / 1000:.3f}s"
    return f"{state}: {totals.packets}+{totals.reply_packets} packets, {totals.bytes}+{totals.reply_bytes} bytes"


def describe_cause(flow: Flow) -> str:
    """Describe the cause of a verdict, with the policies involved; empty for an HTTP response."""
    if flow.http and flow.is_reply:
        return ""
    if flow.verdict is FlowVerdict.AUDIT and flow.http and flow.policy:
        return f"allowed by {policy_name(flow.policy)}, but a header with 'mismatch: LOG' differs"
    if flow.verdict is FlowVerdict.AUDIT:
        return "audited: would be denied" + _describe_expiry(flow)
    if flow.reason == DEFAULT_DENY:
        policies = f" ({', '.join(map(policy_name, flow.isolated_by))})" if flow.isolated_by else ""
        if flow.http:
            return f"no rule allows the {'server name' if flow.http.layer == TLS else 'request'}{policies}"
        return f"{'no DNS rule allows the name' if flow.dns else 'denied by default'}{policies}{_describe_expiry(flow)}"
    if flow.reason == AUTH_REQUIRED and flow.policy:
        return f"{AUTH_REQUIRED} by {policy_name(flow.policy)}"
    if flow.reason not in ("", RULE_DENY):
        return flow.reason
    return f"{'denied' if flow.reason else 'allowed'} by {policy_name(flow.policy) or 'default'}"


def explain_arguments(flow: Flow) -> list[str]:
    """Return the options of ``cilia policy explain`` for a policy denial; empty for other flows."""
    if flow.icmp_error or not (flow.reason in (DEFAULT_DENY, RULE_DENY) or flow.verdict is FlowVerdict.AUDIT):
        return []
    _, responder = by_role(flow)
    query = (f"--query={flow.dns.query}",) if flow.dns else ()  # a name can start with a dash
    request = (f"--{field.replace('_', '-')}={value}" for field, value in request_of(flow).items())
    return ["--from", client_name(flow), "--to", peer_name(responder), "--port", name_port(flow), *query, *request]


def request_of(flow: Flow) -> dict[str, str]:
    """Return the known parts of a flow's request, as ``cilia policy explain`` takes them."""
    if (http := flow.http) is None:
        return {}
    path = f"{http.path}?{http.query}" if http.query else http.path
    parts = {"method": http.method, "path": path, "host": http.host, "server_name": http.server_name}
    return {field: value for field, value in parts.items() if value}


def name_port(flow: Flow) -> str:
    """Return the server's port in the form that ``cilia policy explain`` accepts."""
    port = flow.source_port if flow.is_reply else flow.destination_port
    if flow.is_reply and flow.protocol in ("icmp", "icmpv6"):
        port = ICMP_ANSWERS.get(protocol_number(flow.protocol), {}).get(flow.destination_port, port)
    return f"{port}/{flow.protocol.upper()}"
