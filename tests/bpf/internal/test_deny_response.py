"""Tests the RSTs and ICMP errors that pods get for packets that their egress policy denies."""

from collections.abc import Iterator

import pytest

from cilia.abi import maps
from cilia.abi.enums import DropReason
from cilia.abi.structs import EventBudget
from laboratory.datapath import packets
from laboratory.datapath.rig import EGRESS, INGRESS, POD_PROGRAMS, Node, node
from tests.bpf.internal.conftest import LONG_SECOND
from tests.bpf.internal.scene import Scene
from tests.bpf.internal.test_refusals import reset

RATE = 5
pytestmark = pytest.mark.usefixtures("one_cpu")


@pytest.fixture(scope="module")
def loaded() -> Iterator[Node]:
    with node(variables={"deny_response_rate": RATE, "ticks_per_second": LONG_SECOND}, programs=POD_PROGRAMS) as made:
        yield made


@pytest.fixture(autouse=True)
def full_budgets(tcp: Scene) -> None:
    with tcp.node.objects.map(maps.EVENT_BUDGETS) as budgets:
        budgets.update_many((index, EventBudget(0, RATE * LONG_SECOND)) for index in range(256))


def is_prohibited(scene: Scene, response: bytes, frame: bytes) -> bool:
    """Return True if a response is the error "administratively prohibited" about a frame."""
    kind = bytes((1, 1) if scene.is_ipv6 else (3, 13))
    return response[scene.l4 :].startswith(kind) and response[scene.l4 + 8 :].startswith(frame[14 : scene.l4 + 8])


def test_denied_syn_to_service_gets_rst_from_frontend_also_when_cached(tcp: Scene) -> None:
    tcp.serve(tcp.local)
    tcp.deny_all()
    frame = tcp.forth(tcp.vip, "S", seq=100)
    for _ in ("evaluated", "cached"):
        assert tcp.send(frame) == frame[6:12] + frame[:6] + reset(tcp, "RA", ack=101 + len(packets.PAYLOAD))[12:]
        assert [each.reason for each in tcp.node.events()] == [DropReason.POLICY_DENIED]
    assert not tcp.flows.items()


def test_datagram_and_ping_denied_by_rule_get_icmp_error(udp: Scene) -> None:
    udp.serve(udp.local)
    udp.node.allow(udp.client, EGRESS, deny=True)
    for frame in (udp.forth(udp.vip), udp.forth(udp.remote), packets.echo(udp.client, udp.local)):
        assert is_prohibited(udp, udp.send(frame), frame)


def test_flood_gets_limited_responses_and_leaves_other_pods_theirs(scene: Scene) -> None:
    scene.deny_all()
    frame = scene.forth(scene.remote, "S")
    assert [bool(scene.send(frame)) for _ in range(3 * RATE)] == [True] * RATE + [False] * 2 * RATE
    assert len(scene.node.events()) == 3 * RATE
    assert scene.send(packets.udp(scene.local, scene.remote), scene.local)


def test_ingress_denial_gets_no_response(scene: Scene) -> None:
    scene.node.allow(scene.local, INGRESS, deny=True)
    for _ in ("evaluated", "cached"):
        assert not scene.send(scene.forth(scene.local, "S"))


def test_pod_whose_policy_is_not_ready_gets_no_response(scene: Scene) -> None:
    scene.node.realise(scene.client.slot, 0)
    assert not scene.send(scene.forth(scene.local, "S"))
    assert [each.reason for each in scene.node.events()] == [DropReason.POLICY_NOT_READY]


def test_audited_packet_is_forwarded_unchanged(scene: Scene) -> None:
    scene.deny_all()
    scene.node.realise(scene.client.slot, 9, audit=True)
    frame = scene.forth(scene.remote, "S")
    assert scene.send(frame)[14:] == frame[14:]


def test_revoked_flow_gets_response_only_for_udp_client(scene: Scene) -> None:
    scene.serve(scene.local)
    scene.connect(scene.local)
    scene.deny_all()
    frame = scene.forth(scene.vip, "A")
    for _ in ("evaluated", "stored"):
        response = scene.send(frame)
        assert not response if scene.is_tcp else is_prohibited(scene, response, frame)
        assert not scene.send(scene.back(scene.local), scene.local)
