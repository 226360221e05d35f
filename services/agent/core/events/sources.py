"""Converts notifications from the other subsystems into entries of the event log."""

from collections.abc import Mapping
from functools import partial

from cilia.contracts.agent_events import AgentEventKind
from cilia.contracts.host_policy import is_host_version
from cilia.contracts.ids import Identity, Revision
from cilia.contracts.node_health import PeerHealth
from cilia.contracts.policy_edits import MAX_IDENTITIES
from services.agent.base.datapath.drift.reporter import Drift, DriftReporter
from services.agent.core.endpoint.store import Endpoints, Pod
from services.agent.core.events.log import EventLog
from services.agent.core.policy.subsystem import PolicySubsystem


def record_events(log: EventLog, endpoints: Endpoints, policy: PolicySubsystem, drift: DriftReporter) -> None:
    """Subscribe the log to the changes of endpoints and policies, and to repairs."""
    endpoints.changing.subscribe(partial(record_endpoint_change, log))
    policy.acknowledgements.realised.subscribe(partial(record_policy_change, log))
    drift.repaired.subscribe(partial(record_drift, log))


def record_endpoint_change(log: EventLog, before: Pod | None, pod: Pod) -> None:
    """Log an endpoint's creation, relabelling or deletion.

    A pod counts as an endpoint from the time it gets an identity until it starts to disconnect.
    """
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


def record_policy_change(log: EventLog, realised: Mapping[Identity, Revision]) -> None:
    """Log that a policy revision was programmed into the kernel."""
    revision = max(realised.values())
    noun = "host version" if is_host_version(min(realised)) else "identity"
    subjects = f"{noun} {min(realised)}" if len(realised) == 1 else f"{len(realised)} identities"
    previous = log.latest(AgentEventKind.POLICY_REALISED)
    log.add(
        AgentEventKind.POLICY_REALISED,
        number=revision,
        detail=f"revision {revision} for {subjects}",
        previous_revision=previous.number if previous and previous.number <= revision else 0,
        identities=tuple(realised) if len(realised) <= MAX_IDENTITIES else (),
    )


def record_drift(log: EventLog, drift: Drift) -> None:
    """Log the repair of changes that another program made."""
    more = f" (and {drift.total - 1} more)" if drift.total > 1 else ""
    log.add(AgentEventKind.DRIFT, drift.part, detail=drift.differences[0] + more)


def record_peer(log: EventLog, peer: PeerHealth) -> None:
    """Log that the set of failing probes to another node has changed."""
    kind = AgentEventKind.NODE_UNREACHABLE if peer.failing else AgentEventKind.NODE_REACHABLE
    log.add(kind, peer.node, detail=peer.detail)
