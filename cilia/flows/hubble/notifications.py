"""Converts notices of lost flows, node state changes and agent events into Hubble's messages."""

from typing import Any, Final

from cilia.contracts.agent_events import AgentEvent, AgentEventKind
from cilia.contracts.kinds import KINDS
from cilia.contracts.labels import cluster_label
from cilia.contracts.policy_edits import PolicyEdit
from cilia.contracts.times import format_rfc3339
from cilia.flows.hubble.flows import Response
from cilia.flows.hubble.schema import Proto, message_class, timestamp
from cilia.flows.relay.notifications import Caveat, HistoryLimit, Loss, LossCause, NodeChange, NodeState

LOSS_SOURCES: Final = {
    LossCause.LOST: "OBSERVER_EVENTS_QUEUE",
    LossCause.SKIPPED: "OBSERVER_EVENTS_QUEUE",
    LossCause.LIMITED: "PERF_EVENT_RING_BUFFER",
    LossCause.OVERWRITTEN: "HUBBLE_RING_BUFFER",
}
RESOURCE_KINDS: Final = {name: kind.aliases[0] for name, kind in KINDS.items()}
"""Cilium's short names of kinds, in the label of a deleted policy."""


def encode_notification(notice: Loss | NodeChange | HistoryLimit | Caveat, cluster: str, now_ns: int) -> Proto:
    """Return a notice as a response of GetFlows."""
    time = timestamp(now_ns)
    match notice:
        case Loss(node, cause, count):
            lost = {"source": LOSS_SOURCES[cause], "num_events_lost": min(count, 1 << 63)}
            return Response(lost_events=lost, node_name=f"{cluster}/{node}", time=time)
        case HistoryLimit(since_ns, _, overwritten) if overwritten > 0:
            lost = {"source": "HUBBLE_RING_BUFFER", "num_events_lost": overwritten}
            return Response(lost_events=lost, node_name=cluster, time=timestamp(since_ns))
        case Caveat(text):
            reported = {"state_change": "NODE_ERROR", "node_names": [cluster], "message": text}
            return Response(node_status=reported, node_name=cluster, time=time)
        case HistoryLimit(since_ns):
            state, text = "NODE_ERROR", f"flows before {format_rfc3339(since_ns)} are not available"
        case NodeChange(NodeState.BUSY):
            state, text = "NODE_UNAVAILABLE", "too many observers"
        case NodeChange():
            state, text = f"NODE_{notice.state.upper()}", ""
    status = {"state_change": state, "node_names": [f"{cluster}/{node}" for node in notice.nodes], "message": text}
    return Response(node_status=status, node_name=cluster, time=time)


def encode_event(event: AgentEvent, cluster: str, edit: PolicyEdit | None = None) -> Proto:
    """Return a GetAgentEvents response for an event, or for a policy edit that caused it."""
    response = message_class("observer.GetAgentEventsResponse")
    return response(
        agent_event=_policy_update(edit) if edit else _notification(event, cluster),
        node_name=f"{cluster}/{event.node}",
        time=timestamp(event.time_ns),
    )


def _policy_update(edit: PolicyEdit) -> dict[str, Any]:
    kind, _, path = edit.key.partition("/")
    namespace, _, name = path.partition("/")
    origin = {"derived-from": kind, "name": name, "namespace": namespace}
    labels = [*(f"k8s:io.cilium.k8s.policy.{key}={value}" for key, value in origin.items() if value), *edit.labels]
    if edit.is_deleted:
        labels.insert(0, f"cilium.io/resource={RESOURCE_KINDS.get(kind, kind)}/{path}")
    update = {"labels": labels, "revision": edit.revision, "rule_count": edit.rules}
    return {"type": "POLICY_DELETED" if edit.is_deleted else "POLICY_UPDATED", "policy_update": update}


def _notification(event: AgentEvent, cluster: str) -> dict[str, Any]:
    namespace, _, name = event.subject.partition("/")
    endpoint = {"id": event.number, "labels": sorted({*event.labels, cluster_label(cluster)})}
    match event.kind:
        case AgentEventKind.STARTED:
            return {"type": "AGENT_STARTED", "agent_start": {"time": timestamp(event.time_ns)}}
        case AgentEventKind.POLICY_REALISED:
            return {"type": "POLICY_UPDATED", "policy_update": {"revision": event.number}}
        case AgentEventKind.ENDPOINT_RELABELLED:
            return {"type": "ENDPOINT_REGENERATE_SUCCESS", "endpoint_regenerate": endpoint}
        case AgentEventKind.ENDPOINT_CREATED | AgentEventKind.ENDPOINT_DELETED:
            return {"type": event.kind.name, "endpoint_update": {**endpoint, "namespace": namespace, "pod_name": name}}
        case _:
            text = ": ".join(filter(None, (event.subject, event.detail)))
            return {"unknown": {"type": event.kind.value, "notification": text}}
