"""Flows as Hubble's GetFlowsResponse. Pure."""

import zlib
from collections.abc import Callable, Sequence
from typing import Any, Final

from google.protobuf.json_format import MessageToDict
from msgspec.structs import replace

from cilia.contracts.flow_events import Flow, FlowKind, FlowVerdict
from cilia.contracts.ids import NodeName
from cilia.contracts.names import workload_name
from cilia.contracts.times import format_rfc3339
from cilia.hubble.dns import layer7_of, summary_of
from cilia.hubble.reasons import DROP_REASONS, REASON_NUMBERS
from cilia.hubble.schema import Proto, message_class, timestamp
from cilia.selection import End, ends_of

Response: Final = message_class("observer.GetFlowsResponse")
DROP, TRACE, POLICY_VERDICT, L7 = 1, 4, 5, 129
"""Types of events (Cilium's pkg/monitor/api)."""
TRACE_POINTS: Final = {"to-overlay": 4, "from-pod": 5, "from-overlay": 9, "from-uplink": 10, "to-uplink": 11}
"""Hook -> sub-type of a trace; 0 is a packet that goes to a local pod."""
WITH_PORTS: Final = frozenset({"tcp", "udp", "sctp"})
ICMP_TYPES: Final = {
    "icmpv4": {0: "EchoReply", 3: "DestinationUnreachable", 8: "EchoRequest", 11: "TimeExceeded"},
    "icmpv6": {1: "DestinationUnreachable", 2: "PacketTooBig", 3: "TimeExceeded", 128: "EchoRequest", 129: "EchoReply"},
}
TEMPLATES: Final = 4096


class FlowEncoder:
    """Encoder of many flows: what differs only in time and ports is built, and masked, once.

    Args:
        node_labels: Gives the labels of a node.
        mask: FieldMask of what is filled; None: everything.
    """

    def __init__(self, cluster: str, node_labels: Callable[[NodeName], Sequence[str]], mask: Proto = None) -> None:
        self._cluster = cluster
        self._node_labels = node_labels
        self._mask = mask
        self._templates: dict[tuple[Flow, Sequence[str]], bytes] = {}

    def encode(self, flow: Flow) -> Proto:
        """Return the response with a flow.

        Raises:
            ValueError: One of its numbers is out of range.
        """
        header = flow.header
        port = 1 if header in WITH_PORTS else flow.destination_port
        shape = replace(flow, time_ns=1, sequence=1, bytes=0, source_port=1, destination_port=port)
        if flow.dns and flow.dns.latency_us:
            shape = replace(shape, dns=replace(flow.dns, latency_us=1))
        key = (shape, self._node_labels(flow.node))
        response = Response.FromString(self._templates.get(key) or self._build(key))
        seen, time = response.flow, response.time
        time.seconds, time.nanos = divmod(flow.time_ns, 10**9)
        # Placeholders that the mask has left are not 0.
        if seen.HasField("time"):
            seen.time.CopyFrom(time)
        if seen.uuid:
            seen.uuid = uuid_of(flow)
        if flow.dns and seen.l7.latency_ns:
            seen.l7.latency_ns = flow.dns.latency_us * 1000
        if header in WITH_PORTS:
            ports = getattr(seen.l4, header.upper())
            if ports.source_port:
                ports.source_port = flow.source_port
            if ports.destination_port:
                ports.destination_port = flow.destination_port
        return response

    def _build(self, key: tuple[Flow, Sequence[str]]) -> bytes:
        response = response_of(key[0], self._cluster, key[1])
        if self._mask is not None:
            whole, response = response.flow, Response(flow={}, node_name=response.node_name)
            self._mask.MergeMessage(whole, response.flow)
        if len(self._templates) == TEMPLATES:
            self._templates.clear()
        self._templates[key] = response.SerializeToString()
        return self._templates[key]


def as_hubble(flow: Flow, cluster: str) -> dict[str, Any]:
    """Return a flow as ``hubble observe -o jsonpb`` prints it."""
    return MessageToDict(response_of(flow, cluster), preserving_proto_field_name=True)


def response_of(flow: Flow, cluster: str, node_labels: Sequence[str] = ()) -> Proto:
    """Return the response with all that is known of a flow."""
    (source, destination), (kind, sub_type) = ends_of(flow), event_type_of(flow)
    seen = {"time": timestamp(flow.time_ns), "node_name": flow.node and f"{cluster}/{flow.node}"}
    addresses = {"source": flow.source, "destination": flow.destination, "ipVersion": f"IPv{flow.family}"}
    fields: dict[str, Any] = {
        "uuid": uuid_of(flow),
        "verdict": flow.verdict.upper(),
        "IP": addresses if flow.source or flow.destination else None,
        "l4": _transport(flow),
        "source": _endpoint(source, flow.source_id, cluster),
        "destination": _endpoint(destination, flow.destination_id, cluster),
        "source_service": _service(source),
        "destination_service": _service(destination),
        "source_names": source.names,
        "destination_names": destination.names,
        "Type": "L7" if flow.dns else "L3_L4",
        "l7": flow.dns and layer7_of(flow.dns, is_answer=flow.is_reply),
        "node_labels": [label.partition(":")[2] or label for label in node_labels],
        "event_type": {"type": kind, "sub_type": sub_type},
        "traffic_direction": flow.direction and flow.direction.upper(),
        "reply": flow.is_reply,
        "is_reply": {"value": flow.is_reply},
        "interface": {"index": flow.interface, "name": flow.interface_name} if flow.interface else None,
        "Summary": _summary(flow),
    }
    if flow.kind is FlowKind.DROP:
        number = REASON_NUMBERS.get(flow.reason, 0)
        fields |= {"drop_reason": number, "drop_reason_desc": DROP_REASONS.get(number)}
    if kind == TRACE:
        reason = "RELATED" if flow.icmp_error else "REPLY" if flow.is_reply else "ESTABLISHED"
        fields |= {"trace_observation_point": sub_type or "TO_ENDPOINT", "trace_reason": reason}
    return Response(flow=seen | fields | _policies(flow), **seen)


def event_type_of(flow: Flow) -> tuple[int, int]:
    """Return the type and the sub-type of a flow's event."""
    if flow.dns:
        return L7, 0
    match flow.kind:
        case FlowKind.DROP:
            return DROP, REASON_NUMBERS.get(flow.reason, 0)
        case FlowKind.VERDICT:
            return POLICY_VERDICT, 0
        case _:
            return TRACE, 0 if flow.destination_id else TRACE_POINTS.get(flow.hook, 0)


def uuid_of(flow: Flow) -> str:
    """Return a flow's name, the same wherever it is asked for: time, node and place as a UUID of
    version 8 (RFC 9562). Empty for one that has no place.
    """
    text = f"{flow.time_ns:016x}{zlib.crc32(flow.node.encode()):08x}{flow.sequence & 0xFFFFFF:06x}"
    return f"{text[:8]}-{text[8:12]}-8{text[12:15]}-8{text[15:18]}-{text[18:]}" if flow.sequence else ""


def _transport(flow: Flow) -> dict[str, Any] | None:
    if flow.header in ICMP_TYPES:
        return {f"ICMPv{flow.family}": {"type": flow.icmp_error or flow.destination_port}}
    header: dict[str, Any] = {"source_port": flow.source_port, "destination_port": flow.destination_port}
    if flow.header == "tcp" and flow.flags:
        header["flags"] = dict.fromkeys(flow.flags, True)
    return {flow.header.upper(): header} if flow.header in WITH_PORTS else None


def _summary(flow: Flow) -> str:
    """Return the packet in Hubble's words, and a reason that Hubble has none for."""
    text = f"TCP Flags: {', '.join(flow.flags)}" if flow.flags else flow.protocol.upper()
    if flow.header in ICMP_TYPES:
        number = flow.icmp_error or flow.destination_port
        text = f"ICMPv{flow.family} {ICMP_TYPES[flow.header].get(number, number)}"
    if flow.dns:
        text = summary_of(flow.dns, is_answer=flow.is_reply)
    if flow.expired_name:
        text += f"; {flow.expired_name} expired at {format_rfc3339(flow.names_expired_ns)}"
    return f"{text}; {flow.reason}" if flow.reason and REASON_NUMBERS.get(flow.reason) not in DROP_REASONS else text


def _endpoint(end: End, local_id: int, cluster: str) -> dict[str, Any]:
    namespace, _, name = end.pod.partition("/")
    pod = {
        "namespace": namespace,
        "pod_name": name,
        "workloads": [{"name": workload_name(name)}],
    }
    known = {"ID": local_id, "identity": end.identity, "labels": end.labels}
    return known | {"cluster_name": end.cluster or (cluster if name else "")} | (pod if name else {})


def _service(end: End) -> dict[str, str] | None:
    namespace, _, name = end.service.partition("/")
    return {"namespace": namespace, "name": name} if name else None


def _policies(flow: Flow) -> dict[str, Any]:
    keys = [key.split("/") for key in flow.isolated_by or (flow.policy,) if key.count("/") == 2]
    if not keys or flow.direction is None or flow.verdict is FlowVerdict.AUDIT:
        return {}
    field = f"{flow.direction}_{'denied' if flow.reason else 'allowed'}_by"
    return {field: [{"name": name, "namespace": namespace, "kind": kind} for kind, namespace, name in keys]}
