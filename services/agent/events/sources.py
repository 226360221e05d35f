"""Converts notifications from the other subsystems into entries of the event log."""

from collections.abc import Mapping

from cilia.contracts.agent_events import AgentEventKind
from cilia.contracts.ids import Identity, Revision
from cilia.contracts.node_health import PeerHealth
from cilia.contracts.policy_edits import MAX_IDENTITIES
from services.agent.drift.reporter import Drift
from services.agent.endpoint.store import Pod
from services.agent.events.log import EventLog


def note_endpoint(log: EventLog, before: Pod | None, pod: Pod) -> None:
    """Note a change of a pod's record; it is an endpoint from its identity to its disconnection."""
    if not pod.identity or (before and before.disconnecting):
        return
    if pod.disconnecting:
        kind = AgentEventKind.ENDPOINT_DELETED
    elif before is None or not before.identity:
        kind = AgentEventKind.ENDPOINT_CREATED
    elif (before.labels, before.identity) != (pod.labels, pod.identity):
        kind = AgentEventKind.ENDPOINT_RELABELLED
    else:
        return
    detail = ", ".join((f"identity {pod.identity}", *filter(None, pod.addresses)))
    log.add(kind, pod.full_name, number=pod.id, labels=pod.labels, detail=detail)


def note_policy(log: EventLog, realised: Mapping[Identity, Revision]) -> None:
    """Note a hand-over of policy to the kernel."""
    revision = max(realised.values())
    whom = f"identity {min(realised)}" if len(realised) == 1 else f"{len(realised)} identities"
    previous = log.latest(AgentEventKind.POLICY_REALISED)
    log.add(
        AgentEventKind.POLICY_REALISED,
        number=revision,
        detail=f"revision {revision} for {whom}",
        previous_revision=previous.number if previous and previous.number <= revision else 0,
        identities=tuple(realised) if len(realised) <= MAX_IDENTITIES else (),
    )


def note_drift(log: EventLog, drift: Drift) -> None:
    """Note foreign changes that were repaired."""
    more = f" (and {drift.total - 1} more)" if drift.total > 1 else ""
    log.add(AgentEventKind.DRIFT, drift.part, detail=drift.differences[0] + more)


def note_peer(log: EventLog, peer: PeerHealth) -> None:
    """Note that other probes of a node fail than before, or none any more."""
    kind = AgentEventKind.NODE_UNREACHABLE if peer.failing else AgentEventKind.NODE_REACHABLE
    log.add(kind, peer.node, detail=peer.detail)
