"""Flows as ``hubble observe -o jsonpb`` prints them: GetFlowsResponse in the JSON of proto3.

Fields and values are those of Hubble's API (flow.proto); what has its default is left out. Pure.
"""

from typing import Any, Final

from cilia.abi.enums import DropReason
from cilia.commands.observe.words import describe_packet, family_of, flags_of
from cilia.contracts.flow_events import Flow, FlowKind, FlowVerdict
from cilia.contracts.names import workload_name
from cilia.contracts.protocols import TRANSPORTS
from cilia.contracts.times import format_rfc3339
from cilia.hubble.reasons import DROP_REASONS
from cilia.selection import End, ends_of

EVENT_TYPES: Final = {FlowKind.DROP: 1, FlowKind.TRACE: 4, FlowKind.VERDICT: 5}


def as_hubble(flow: Flow, cluster: str) -> dict[str, Any]:
    """Return a flow in Hubble's fields."""
    reason = int(DropReason.__members__.get(flow.reason.upper().replace("-", "_"), 0))
    source, destination = ends_of(flow)
    seen = _set(time=format_rfc3339(flow.time_ns), node_name=flow.node and f"{cluster}/{flow.node}")
    addresses = _set(source=flow.source, destination=flow.destination)
    fields = _set(
        verdict=flow.verdict.upper(),
        drop_reason=reason,
        IP=addresses and {**addresses, "ipVersion": f"IPv{family_of(flow)}"},
        l4=_transport(flow),
        source=_endpoint(source, cluster),
        destination=_endpoint(destination, cluster),
        Type="L3_L4",
        event_type=_set(type=EVENT_TYPES[flow.kind], sub_type=reason),
        traffic_direction=flow.direction and flow.direction.upper(),
        drop_reason_desc=DROP_REASONS.get(reason),
        Summary=describe_packet(flow),
    )
    return {"flow": {**seen, **fields, "is_reply": flow.is_reply, **_policies(flow)}, **seen}


def _set(**fields: Any) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value}


def _transport(flow: Flow) -> dict[str, Any]:
    if flow.icmp_error or flow.protocol.startswith("icmp"):
        return {f"ICMPv{family_of(flow)}": _set(type=flow.icmp_error or flow.destination_port)}
    flags = dict.fromkeys(flags_of(flow), True)
    header = _set(source_port=flow.source_port, destination_port=flow.destination_port, flags=flags)
    return {flow.protocol.upper(): header} if flow.protocol.upper() in TRANSPORTS else {}


def _endpoint(end: End, cluster: str) -> dict[str, Any]:
    namespace, _, name = end.pod.partition("/")
    return _set(
        identity=end.identity,
        cluster_name=name and cluster,
        namespace=namespace,
        labels=end.labels,
        pod_name=name,
        workloads=name and [{"name": workload_name(name)}],
    )


def _policies(flow: Flow) -> dict[str, Any]:
    keys = [key.split("/") for key in flow.isolated_by or (flow.policy,) if key.count("/") == 2]
    if not keys or flow.direction is None or flow.verdict is FlowVerdict.AUDIT:
        return {}
    field = f"{flow.direction}_{'denied' if flow.reason else 'allowed'}_by"
    return {field: [_set(name=name, namespace=namespace, kind=kind) for kind, namespace, name in keys]}
