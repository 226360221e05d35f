"""Tests that the connectivity test does not mistake a dead server or a wrong address for a policy
drop.
"""

from msgspec.structs import replace

from cilia.cli.commands.connectivity.evaluation import find_drop, find_problem
from cilia.cli.commands.connectivity.paths import Peer, ProbePath, Role
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowKind, FlowVerdict
from cilia.contracts.ids import NodeName
from cilia.contracts.probes import Attempted, ProbeProtocol

CLIENT = Peer(Role.CLIENT, ("10.0.0.2",), NodeName("node1"), "t/client")
SERVER = Peer(Role.SERVER, ("10.0.1.2",), NodeName("node2"), "t/server")
WAY = ProbePath(CLIENT, SERVER, "10.0.1.2", ProbeProtocol.TCP, 80)
SILENCE = Attempted(False, "no answer within 1 s", 40000)
DROP = Flow(
    0,
    NodeName("node2"),
    FlowKind.DROP,
    FlowVerdict.DROPPED,
    "tcp",
    "10.0.0.2",
    "10.0.1.2",
    40000,
    80,
    direction=Direction.INGRESS,
    reason="policy-denied",
)


def test_connectivity_test_matches_drop_event_to_probe_by_packet_fields() -> None:
    assert find_drop(WAY, SILENCE, [DROP]) is DROP
    others = (
        replace(DROP, source_port=40001),
        replace(DROP, destination="10.0.1.3"),
        replace(DROP, source="10.0.0.3"),
        replace(DROP, protocol="udp"),
    )
    assert find_drop(WAY, SILENCE, others) is None
    ping = ProbePath(CLIENT, SERVER, "10.0.1.2", ProbeProtocol.ICMP)
    echo = replace(DROP, protocol="icmp", source_port=0, destination_port=8)
    assert find_drop(ping, Attempted(False, "silence"), [DROP, echo]) is echo


def judge(outcome: Attempted, drop: Flow | None, *, passes: bool = False, passed_before: bool = True) -> str:
    return find_problem(passes=passes, passed_before=passed_before, outcome=outcome, drop=drop)


def test_connectivity_test_accepts_denial_only_with_earlier_success_and_drop_event() -> None:
    assert judge(SILENCE, DROP) == ""
    assert judge(Attempted(True), None) == "should be denied, but passes"
    assert "no node reports a drop" in judge(SILENCE, None), "the server is down, or the address wrong"
    assert "no-route on node2" in judge(SILENCE, replace(DROP, reason="no-route"))
    assert "inconclusive" in judge(SILENCE, DROP, passed_before=False)


def test_connectivity_test_reports_unexpected_drop_with_its_cause() -> None:
    assert judge(Attempted(True), None, passes=True) == ""
    assert judge(SILENCE, DROP, passes=True) == (
        "should pass, but no answer within 1 s; the data plane dropped it: policy-denied on node2, ingress"
    )
