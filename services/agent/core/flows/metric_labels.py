"""Computes the labels of flow metrics, with Hubble's names and values. No I/O."""

from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from cilia.abi.enums import TcpFlag
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import DnsDetails, EgressVerdict, Flow, FlowKind, FlowVerdict, PolicyMatch
from cilia.contracts.identities import Reserved
from cilia.contracts.labels import cluster_in
from cilia.contracts.names import in_cluster, workload_of
from cilia.flows.hubble.dns import RCODES
from cilia.flows.hubble.headers import ICMP_CODES, ICMP_TYPES, WITH_PORTS
from cilia.flows.hubble.reasons import DROP_REASONS, REASON_NUMBERS
from services.agent.core.flows.series import OTHER, End, Pairs
from services.agent.core.flows.settings import FlowMetricsConfig

PROTOCOLS: Final = {"tcp": "TCP", "udp": "UDP", "sctp": "SCTP", "icmp": "ICMPv4", "icmpv6": "ICMPv6"}
"""Protocols with their own series. The set is limited because a pod can send any of 256."""
TYPES: Final = {FlowKind.VERDICT: "PolicyVerdict", FlowKind.DROP: "Drop", FlowKind.TRACE: "Trace"}
RECORD_TYPES: Final = frozenset({"A", "AAAA", "CNAME", "HTTPS", "MX", "PTR", "SRV", "TXT"})
"""DNS record types with their own series. The set is limited because there are 65,536 types."""
MAX_IPS: Final = 8
"""Largest value of the label ``ips_returned``."""
APP_LABELS: Final = ("k8s:app.kubernetes.io/name=", "k8s:k8s-app=", "k8s:app=")
MAX_VALUE_LENGTH: Final = 512
"""Length at which a list of security labels or DNS names is cut off."""


class Sample(NamedTuple):
    """A metric in which a flow counts, with the labels that follow from the flow's traits."""

    metric: str
    labels: Pairs
    detail: str = ""
    """A further label that takes its value from each flow: ``port``, ``query`` or ICMP ``type``."""


class DnsSeriesFields(NamedTuple):
    """The fields of a DNS flow that determine its series, except source and destination."""

    verdict: FlowVerdict
    is_answer: bool
    is_denied: bool
    qtype: str
    rcode: int
    ips: int
    rrtypes: tuple[str, ...]


class Traits(NamedTuple):
    """The fields of a flow that determine its series, except source and destination."""

    kind: FlowKind
    verdict: FlowVerdict
    protocol: str
    reason: str
    direction: Direction | None
    tcp_flags: int
    hook: str
    is_ipv6: bool
    is_reply: bool
    is_to_world: bool
    icmp_error: int
    icmp_code: int
    match: PolicyMatch
    egress: EgressVerdict | None

    @property
    def family(self) -> int:
        """IP version, 4 or 6."""
        return 6 if self.is_ipv6 else 4


def series_of(flow: Traits, options: Collection[str]) -> Iterator[Sample]:
    """Yield each series that a flow counts in, under ``flow_metrics.options``."""
    protocol = "protocol", PROTOCOLS.get(flow.protocol, "Unknown L4")
    family = "family", f"IPv{flow.family}"
    point = flow.hook.replace("pod", "endpoint").replace("uplink", "network") if flow.kind is FlowKind.TRACE else ""
    yield Sample("flow", (protocol, ("type", TYPES[flow.kind]), ("subtype", point), ("verdict", flow.verdict.upper())))
    for direction, action, match in _verdicts_of(flow):
        matched = (("match", match.replace("protocol", "proto")),) if "policy:match" in options else ()
        yield Sample("policy", (("direction", direction.value), ("action", action.value), *matched))
    if flow.verdict is FlowVerdict.DROPPED:
        reason = DROP_REASONS.get(REASON_NUMBERS.get(flow.reason, 0), flow.reason.upper().replace("-", "_"))
        yield Sample("drop", (protocol, ("reason", reason)))
    elif flow.protocol == "tcp":
        for flag in (TcpFlag.FIN, TcpFlag.SYN, TcpFlag.RST):
            if flow.tcp_flags & flag:
                name = "SYN-ACK" if flag is TcpFlag.SYN and flow.tcp_flags & TcpFlag.ACK else flag.name
                yield Sample("tcp", (("flag", name), family))
    if flow.icmp_error or flow.protocol in ("icmp", "icmpv6"):
        yield Sample("icmp", (family,), "type")
    if flow.protocol in PROTOCOLS:
        yield from _destination_series_of(flow, options)


def icmp_type_of(flow: Traits, destination_port: int) -> str:
    """Return the label ``type`` of an ICMP packet. Rare types and codes share series."""
    header, number = f"icmpv{flow.family}", flow.icmp_error or destination_port
    code = ICMP_CODES.get((header, number), {}).get(flow.icmp_code)
    return ICMP_TYPES[header].get(number, OTHER) + (f"({code})" if code else "")


def _verdicts_of(flow: Traits) -> Iterator[tuple[Direction, FlowVerdict, PolicyMatch]]:
    """Yield a flow's policy verdicts. A flow between two pods of this node has one on each side."""
    action = flow.verdict
    if egress := flow.egress:
        yield Direction.EGRESS, FlowVerdict.AUDIT if egress.is_audited else FlowVerdict.FORWARDED, egress.match
        if action is FlowVerdict.AUDIT and not egress.is_ingress_audited:
            action = FlowVerdict.FORWARDED
    if flow.direction is not None:
        yield flow.direction, action, flow.match


def _destination_series_of(flow: Traits, options: Collection[str]) -> Iterator[Sample]:
    """Yield the series of ports and of the world. Forwarded replies do not count, as in Hubble."""
    has_port = flow.protocol in WITH_PORTS and not flow.icmp_error
    protocol = "protocol", PROTOCOLS[flow.protocol] if has_port else f"ICMPv{flow.family}"
    if flow.verdict is FlowVerdict.DROPPED:
        counts = flow.reason == "policy-denied" or "flows-to-world:any-drop" in options
    elif counts := not flow.is_reply:
        yield Sample("port", (protocol,), "port") if has_port else Sample("port", (protocol, ("port", "0")))
    if "flows-to-world:syn-only" in options and (flow.is_reply or not flow.tcp_flags & TcpFlag.SYN):
        return
    if counts and flow.is_to_world:
        detail = "port" if has_port and "flows-to-world:port" in options else ""
        yield Sample("world", (protocol, ("verdict", flow.verdict.upper())), detail)


def dns_series_fields(flow: Flow, dns: DnsDetails) -> DnsSeriesFields:
    """Return the traits of a DNS flow."""
    is_denied = flow.reason == "policy-denied"
    return DnsSeriesFields(flow.verdict, flow.is_reply, is_denied, dns.qtype, dns.rcode, len(dns.ips), dns.rrtypes)


def dns_series_of(flow: DnsSeriesFields, options: Collection[str]) -> Iterator[Sample]:
    """Yield each series that a DNS flow counts in, under ``flow_metrics.options``."""
    if "flow:l7" in options:
        verdict = "verdict", flow.verdict.upper()
        yield Sample("flow", (("protocol", "DNS"), ("type", "L7"), ("subtype", "DNS"), verdict))
    qtypes = "qtypes", flow.qtype if flow.qtype in RECORD_TYPES else OTHER
    detail = "query" if "dns:query" in options else ""
    if not flow.is_answer:
        rcode = "Policy denied" if flow.is_denied else ""
        yield Sample("dns query", (("rcode", rcode), qtypes, ("ips_returned", "0")), detail)
        return
    ips = 0 if flow.rcode else min(flow.ips, MAX_IPS)
    yield Sample("dns response", (("rcode", RCODES.get(flow.rcode, OTHER)), qtypes, ("ips_returned", str(ips))), detail)
    for each in flow.rrtypes:
        yield Sample("dns type", (("type", each if each in RECORD_TYPES else OTHER), qtypes))


# Computes the labels that identify a flow's source and destination in flow metrics (Hubble's
# context labels).


class Peer(NamedTuple):
    """The fields of a flow that describe one end."""

    pod: str
    owner: str = ""
    labels: tuple[str, ...] = ()
    names: tuple[str, ...] = ()
    address: str = ""


def context_labels(config: FlowMetricsConfig, side: str, peer: Peer) -> End:
    """Return the configured labels of a flow's ``source`` or ``destination``.

    A remote cluster's pod also gets the name of its cluster, so that it has its own series.
    """
    values = _identifiers_of(peer)
    parts = {"namespace": values["namespace"], "workload": values["workload-name"], "pod": values["pod-name"]}
    pairs = [(label, value) for part, value in parts.items() if value and (label := f"{side}_{part}") in config.context]
    choices = config.source_context if side == "source" else config.destination_context
    if chosen := next(filter(None, map(values.get, choices)), ""):
        pairs.append((side, chosen[:MAX_VALUE_LENGTH]))
    if not pairs:
        return End()
    if not peer.pod:
        return End(tuple(pairs), is_open=chosen != values["reserved-identity"])
    if cluster := cluster_in(peer.labels):
        pairs.insert(0, (f"{side}_cluster", cluster))
    return End(tuple(pairs), in_cluster(cluster, peer.pod), peer.address)


def _identifiers_of(peer: Peer) -> dict[str, str]:
    namespace, _, name = peer.pod.partition("/")
    workload = workload_of(peer.pod, peer.owner) if name else ""
    reserved = next((label for label in peer.labels if label.startswith("reserved:")), "")
    return {
        "namespace": namespace,
        "pod": peer.pod,
        "pod-name": name,
        "workload": workload,
        "workload-name": workload.partition("/")[2],
        "app": next((label.partition("=")[2] for label in peer.labels if label.startswith(APP_LABELS)), ""),
        "identity": ",".join(peer.labels),
        "reserved-identity": server if (server := Reserved.KUBE_APISERVER.label) in peer.labels else reserved,
        "dns": ",".join(sorted(peer.names)),
        "ip": peer.address,
    }
