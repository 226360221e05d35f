"""Fills Hubble's GetFlowsResponse from an event; docs/reference/flow-fields.md lists the fields."""

import zlib
from collections.abc import Sequence
from typing import Any, Final

from google.protobuf.json_format import MessageToDict

from cilia import __version__
from cilia.contracts.flow_events import Flow, FlowVerdict, PolicyMatch
from cilia.contracts.labels import cluster_label
from cilia.contracts.names import workload_of
from cilia.contracts.times import format_rfc3339
from cilia.flows.hubble.dns import layer7_of, summary_of
from cilia.flows.hubble.events import POLICY_VERDICT, TRACE, FlowEvent, Origin, event_type_of, is_redirected, main_event
from cilia.flows.hubble.headers import describe_egress, describe_header, layer4_of
from cilia.flows.hubble.http import http_layer7, http_summary
from cilia.flows.hubble.reasons import DROP_REASONS, reason_number
from cilia.flows.hubble.schema import Proto, message_class, timestamp
from cilia.flows.selection import FlowEnd, ends_of

Response: Final = message_class("observer.GetFlowsResponse")
VARIANTS: Final = (b"8", b"9", b"a")
"""The digit of a UUID that stands for each origin."""
MATCH_TYPES: Final = {
    PolicyMatch.NONE: 0,
    PolicyMatch.L3_ONLY: 1,
    PolicyMatch.L3_L4: 2,
    PolicyMatch.L4_ONLY: 3,
    PolicyMatch.ALL: 4,
    PolicyMatch.L3_PROTOCOL: 5,
    PolicyMatch.PROTOCOL_ONLY: 6,
}


def as_hubble(flow: Flow, cluster: str) -> dict[str, Any]:
    """Return a flow's main event as ``hubble observe -o jsonpb`` prints it."""
    return MessageToDict(response_of(main_event(flow), cluster), preserving_proto_field_name=True)


def response_of(flow: FlowEvent, cluster: str, node_labels: Sequence[str] = ()) -> Proto:
    """Return the GetFlowsResponse for an event, with all known fields set."""
    (source, destination), (kind, sub_type) = ends_of(flow), event_type_of(flow)
    place = place_fields(cluster, flow.node, node_labels, flow.interface, flow.interface_name)
    seen = {"time": timestamp(flow.time_ns), "node_name": place["node_name"]}
    addresses = {"source": flow.source, "destination": flow.destination, "ipVersion": f"IPv{flow.family}"}
    if not flow.is_reply:
        addresses["source_xlated"] = flow.egress_address
    fields: dict[str, Any] = {
        "uuid": uuid_of(flow, flow.origin),
        "emitter": {"name": "Cilia", "version": __version__},
        "verdict": "REDIRECTED" if is_redirected(flow) else flow.verdict.upper(),
        "IP": {**addresses, "encrypted": flow.encrypted} if flow.source or flow.destination else None,
        "l4": layer4_of(flow),
        "source": endpoint_fields(source, flow.source_id, flow.source_owner, cluster),
        "destination": endpoint_fields(destination, flow.destination_id, flow.destination_owner, cluster),
        "source_service": service_fields(source.services),
        "destination_service": service_fields(destination.services),
        "source_names": source.names,
        "destination_names": destination.names,
        "Type": "L7" if flow.is_layer7 else "L3_L4",
        "l7": _layer7_fields(flow),
        "event_type": {"type": kind, "sub_type": sub_type},
        "traffic_direction": flow.direction and flow.direction.upper(),
        "reply": flow.is_reply,
        "is_reply": {"value": flow.is_reply},
        "Summary": _summary(flow),
    }
    if number := reason_number(flow):
        fields |= {"drop_reason": number, "drop_reason_desc": DROP_REASONS.get(number)}
    if kind == POLICY_VERDICT:
        fields["policy_match_type"] = MATCH_TYPES[flow.match]
    if kind == TRACE:
        fields |= {"trace_observation_point": sub_type or "TO_ENDPOINT", "trace_reason": _trace_reason(flow)}
    else:
        fields |= _policy_lists(flow)
    return Response(flow=seen | place | fields, **seen)


def uuid_of(flow: Flow, origin: Origin = Origin.REPORTED) -> str:
    """Return an event's ID, which is the same in every query; empty without a sequence number.

    It is a UUID of version 8 (RFC 9562) made of the time, node, sequence number and origin.
    """
    if not flow.sequence:
        return ""
    time, node, variant = f"{flow.time_ns:016x}", f"{node_id(flow.node):08x}", VARIANTS[origin].decode()
    return (
        f"{time[:8]}-{time[8:12]}-8{time[12:15]}-{variant}{time[15]}{node[:2]}-{node[2:]}{flow.sequence & 0xFFFFFF:06x}"
    )


def node_id(node: str) -> int:
    """Return the number that stands for a node in the IDs of its events."""
    return zlib.crc32(node.encode())


def _layer7_fields(flow: Flow) -> dict[str, Any] | None:
    if flow.http:
        return http_layer7(flow.http, is_response=flow.is_reply)
    return layer7_of(flow.dns, is_answer=flow.is_reply) if flow.dns else None


def _trace_reason(event: FlowEvent) -> str:
    if event.icmp_error or event.is_reply:
        return "RELATED" if event.icmp_error else "REPLY"
    may_open = event.protocol != "tcp" or "SYN" in event.flags  # a policy change also causes a verdict
    return "NEW" if event.origin is Origin.COMPANION and may_open else "ESTABLISHED"


def _summary(flow: Flow) -> str:
    """Return Hubble's ``Summary``. Append the drop reason if Hubble has no name for it."""
    if flow.http:
        return http_summary(flow.http, is_response=flow.is_reply)
    text = summary_of(flow.dns, is_answer=flow.is_reply) if flow.dns else describe_header(flow)
    if flow.next_hop == "reset":
        text += "; connection reset"
    if flow.egress_gateway:
        text += f"; via {describe_egress(flow)}"
    if flow.expired_name:
        text += f"; {flow.expired_name} expired at {format_rfc3339(flow.names_expired_ns)}"
    return f"{text}; {flow.reason}" if flow.reason and reason_number(flow) not in DROP_REASONS else text


def endpoint_fields(end: FlowEnd, local_id: int, owner: str, cluster: str) -> dict[str, Any]:
    """Return the fields of ``flow.Endpoint``."""
    known = {"ID": local_id, "identity": end.identity, "labels": end.labels, "cluster_name": end.cluster}
    namespace, _, name = end.pod.partition("/")
    if not name:
        return known
    if not end.cluster:
        known |= {"cluster_name": cluster, "labels": sorted((*end.labels, cluster_label(cluster)))}
    workload = {"name": workload_of(name, owner), "kind": owner.partition("/")[0]}
    return known | {"namespace": namespace, "pod_name": name, "workloads": [workload]}


def service_fields(services: Sequence[str]) -> dict[str, str] | None:
    """Return the fields of ``flow.Service``, or None unless there is exactly one Service."""
    namespace, _, name = services[0].partition("/")
    return {"namespace": namespace, "name": name} if name and len(services) == 1 else None


def place_fields(cluster: str, node: str, labels: Sequence[str], interface: int, name: str) -> dict[str, Any]:
    """Return the fields of ``flow.Flow`` that describe the observing node and its device."""
    return {
        "node_name": node and f"{cluster}/{node}",
        "node_labels": [label.partition(":")[2] or label for label in labels],
        "interface": {"index": interface, "name": name} if interface else None,
    }


def _policy_lists(flow: Flow) -> dict[str, Any]:
    keys = [key.split("/") for key in flow.isolated_by or (flow.policy,) if key.count("/") == 2]
    is_allowed = flow.verdict is FlowVerdict.FORWARDED or (flow.http and flow.policy)  # HTTP rules only allow
    field = f"{flow.direction}_{'allowed' if is_allowed else 'denied'}_by"
    return {field: [_policy_fields(*key) for key in keys]}


def _policy_fields(kind: str, namespace: str, name: str) -> dict[str, Any]:
    parts = {"derived-from": kind, "name": name, "namespace": namespace}
    labels = [f"k8s:io.cilium.k8s.policy.{key}={value}" for key, value in parts.items() if value]
    return {"name": name, "namespace": namespace, "kind": kind, "labels": labels}
