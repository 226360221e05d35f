"""Flows between two workloads on two nodes."""

from msgspec.structs import replace

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowKind, FlowVerdict
from cilia.contracts.flows import PolicyVerdict, RecordedFlow, RecordedPeer
from cilia.contracts.ids import NodeName

NODE = NodeName("node1")
LET_IN = Flow(
    time_ns=10 * 10**9,
    node=NODE,
    kind=FlowKind.VERDICT,
    verdict=FlowVerdict.FORWARDED,
    protocol="tcp",
    source="10.0.0.1",
    destination="10.0.1.1",
    source_port=40_000,
    destination_port=5432,
    source_identity=300,
    destination_identity=301,
    source_endpoint="shop/web-1",
    destination_endpoint="shop/db-0",
    direction=Direction.INGRESS,
)
LET_OUT = replace(LET_IN, direction=Direction.EGRESS)
DENIED = replace(
    LET_IN,
    time_ns=20 * 10**9,
    kind=FlowKind.DROP,
    verdict=FlowVerdict.DROPPED,
    reason="policy-denied",
    isolated_by=("NetworkPolicy/shop/db",),
)
RECORD = replace(LET_IN, time_ns=30 * 10**9, kind=FlowKind.RECORD, bytes=4000)


def recorded(source: str) -> RecordedFlow:
    return RecordedFlow(
        RecordedPeer(workload=source), RecordedPeer(workload="shop/db"), "TCP", 5432, PolicyVerdict.ALLOWED, count=7
    )
