"""Converts the recorder component's flow summaries to flow events. No I/O.

Recorded flows can then be filtered and displayed like live flows.
"""

from cilia.client.flows.descriptions import DEFAULT_DENY, RULE_DENY
from cilia.client.flows.filters import VERDICTS
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import HTTP, TLS, DnsDetails, Flow, FlowKind, HttpDetails
from cilia.contracts.flows import PolicyVerdict, RecordedFlow, RecordedPeer
from cilia.contracts.http_requests import RequestSummary
from cilia.contracts.ids import NodeName


def as_event(flow: RecordedFlow) -> Flow:
    """Convert a recorded flow to its latest event, so that the same filters and formats apply."""
    source, destination, is_denied = flow.source, flow.destination, flow.verdict is PolicyVerdict.DENIED
    return Flow(
        time_ns=flow.last_ns,
        node=NodeName(flow.node),
        kind=FlowKind.DROP if is_denied else FlowKind.VERDICT,
        verdict=VERDICTS[flow.verdict],
        protocol=flow.protocol.lower(),
        source=source.address,
        destination=destination.address,
        destination_port=flow.port,
        source_identity=source.identity,
        destination_identity=destination.identity,
        source_endpoint=source.workload,
        destination_endpoint=destination.workload,
        direction=Direction.of(flow.egress),
        reason=(RULE_DENY if flow.policy else DEFAULT_DENY) if is_denied else "",
        policy=flow.policy,
        source_labels=_peer_labels(source),
        destination_labels=_peer_labels(destination),
        isolated_by=flow.isolated_by,
        destination_names=destination.names,
        source_owner=_owner_name(source),
        destination_owner=_owner_name(destination),
        dns=DnsDetails(flow.query, "") if flow.query else None,
        http=_http_details(flow.request) if flow.request else None,
    )


def _http_details(request: RequestSummary) -> HttpDetails:
    scheme = TLS if not request.method else "https" if request.is_tls else HTTP
    return HttpDetails(scheme, request.method, path=request.path, server_name=request.server_name)


def _owner_name(peer: RecordedPeer) -> str:
    """Return an owner without a kind, so that filters do not shorten the workload's name."""
    return peer.workload and f"/{peer.workload.rpartition('/')[2]}"


def _peer_labels(peer: RecordedPeer) -> tuple[str, ...]:
    """Return a peer's labels. Events use ``reserved:world`` for both IP families, so it is
    added.
    """
    return ("reserved:world", *peer.labels) if peer.address else peer.labels
