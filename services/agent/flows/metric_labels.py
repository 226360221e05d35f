"""Computes the labels of flow metrics, with Hubble's names and values. No I/O."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from cilia.abi.enums import TcpFlag
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import DnsDetails, Flow, FlowKind, FlowVerdict
from cilia.contracts.names import workload_name
from cilia.hubble.dns import RCODES
from cilia.hubble.reasons import DROP_REASONS, REASON_NUMBERS
from services.agent.flows.series import Pairs

PROTOCOLS: Final = {"tcp": "TCP", "udp": "UDP", "sctp": "SCTP", "icmp": "ICMPv4", "icmpv6": "ICMPv6"}
"""Protocols with series of their own: a pod may send any of 256."""
TYPES: Final = {FlowKind.VERDICT: "PolicyVerdict", FlowKind.DROP: "Drop", FlowKind.TRACE: "Trace"}
RECORD_TYPES: Final = frozenset({"A", "AAAA", "CNAME", "HTTPS", "MX", "PTR", "SRV", "TXT"})
"""DNS record types with series of their own: a pod may ask for any of 65,536."""
MAX_IPS: Final = 8
"""Largest value of the label ``ips_returned``."""
OTHER: Final = "Other"


class DnsTraits(NamedTuple):
    """Fields of a DNS flow on which its series depend, but for its ends."""

    is_answer: bool
    is_denied: bool
    qtype: str
    rcode: int
    ips: int
    rrtypes: tuple[str, ...]


class Traits(NamedTuple):
    """Fields of a flow on which its series depend, but for its ends."""

    kind: FlowKind
    verdict: FlowVerdict
    protocol: str
    reason: str
    direction: Direction | None
    tcp_flags: int
    hook: str
    is_ipv6: bool


def series_of(flow: Traits) -> Iterator[tuple[str, Pairs]]:
    """Yield metric and labels of each series that a flow counts in."""
    protocol = "protocol", PROTOCOLS.get(flow.protocol, "Unknown L4")
    point = flow.hook.replace("pod", "endpoint").replace("uplink", "network") if flow.kind is FlowKind.TRACE else ""
    yield "flow", (protocol, ("type", TYPES[flow.kind]), ("subtype", point), ("verdict", flow.verdict.upper()))
    if flow.direction is not None:
        yield "policy", (("direction", flow.direction.value), ("action", flow.verdict.value))
    if flow.verdict is FlowVerdict.DROPPED:
        reason = DROP_REASONS.get(REASON_NUMBERS.get(flow.reason, 0), flow.reason.upper().replace("-", "_"))
        yield "drop", (protocol, ("reason", reason))
    elif flow.protocol == "tcp":
        for flag in (TcpFlag.FIN, TcpFlag.SYN, TcpFlag.RST):
            if flow.tcp_flags & flag:
                name = "SYN-ACK" if flag is TcpFlag.SYN and flow.tcp_flags & TcpFlag.ACK else flag.name
                yield "tcp", (("flag", name), ("family", "IPv6" if flow.is_ipv6 else "IPv4"))


def dns_traits(flow: Flow, dns: DnsDetails) -> DnsTraits:
    """Return the traits of a DNS flow."""
    return DnsTraits(flow.is_reply, flow.reason == "policy-denied", dns.qtype, dns.rcode, len(dns.ips), dns.rrtypes)


def dns_series_of(flow: DnsTraits) -> Iterator[tuple[str, Pairs]]:
    """Yield metric and labels of each series that a DNS flow counts in."""
    qtypes = "qtypes", flow.qtype if flow.qtype in RECORD_TYPES else OTHER
    if not flow.is_answer:
        yield "dns query", (("rcode", "Policy denied" if flow.is_denied else ""), qtypes, ("ips_returned", "0"))
        return
    ips = 0 if flow.rcode else min(flow.ips, MAX_IPS)
    yield "dns response", (("rcode", RCODES.get(flow.rcode, OTHER)), qtypes, ("ips_returned", str(ips)))
    for each in flow.rrtypes:
        yield "dns type", (("type", each if each in RECORD_TYPES else OTHER), qtypes)


def context_of(wanted: Sequence[str], side: str, pod: str) -> Pairs:
    """Return the wanted labels of a pod, ``[cluster/]namespace/name``, as ``source`` or
    ``destination``. A remote cluster is named beside them, or its pods would count as ours.
    """
    *cluster, namespace, name = pod.split("/") if "/" in pod else (pod, "")
    known = {f"{side}_namespace": namespace, f"{side}_workload": workload_name(name), f"{side}_pod": name}
    pairs = tuple((label, value) for label, value in known.items() if value and label in wanted)
    return ((f"{side}_cluster", cluster[0]), *pairs) if cluster and pairs else pairs
