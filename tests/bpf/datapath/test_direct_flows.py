"""Tests that the tunnel tells a server's node that a client called no Service."""

from collections.abc import Iterator

import pytest

from cilia.abi.enums import EventKind, HopBits
from laboratory.datapath.packets import udp
from laboratory.datapath.rig import (
    EGRESS,
    GATEWAY_MAC,
    INGRESS,
    OTHER_NODE,
    POD_PROGRAMS,
    TC_ACT_REDIRECT,
    A,
    Pod,
    R,
    populate,
    reset,
)
from laboratory.service_maps import WEB, service_view, set_services
from services.agent.core.conntrack.pairs import hop_bits_of
from tests.bpf.datapath.test_tunnel_senders import Tunnel, open_tunnel

pytestmark = pytest.mark.usefixtures("one_cpu")
DIRECT_MAC = GATEWAY_MAC[:5] + b"d"


@pytest.fixture(scope="module")
def marking() -> Iterator[Tunnel]:
    with open_tunnel({"marks_direct_flows": 1}, POD_PROGRAMS | {"from_overlay"}) as made:
        yield made


@pytest.fixture
def tunnel(marking: Tunnel) -> Tunnel:
    reset(marking.here)
    populate(marking.here)
    return marking


def receive(tunnel: Tunnel, mac: bytes) -> tuple[int, int]:
    tunnel.send(OTHER_NODE, R.identity, udp(R._replace(mac=mac), A, 4000, 5000))
    event = tunnel.reported()
    return event.kind, event.next_hop & HopBits.DIRECT


def test_only_packets_to_a_pods_own_address_are_marked_as_direct(tunnel: Tunnel) -> None:
    here = tunnel.here
    here.allow(A, EGRESS)
    set_services(here.objects, service_view([R.address]))
    for _ in range(2):  # the stages, then the fast path
        for server, mac in ((R, DIRECT_MAC), (Pod(WEB.cluster_ips[0], 0), A.mac)):
            action, frame = here.run("from_pod", udp(A, server, 4000, 80), A.device)[:2]
            assert (action, frame[6:12]) == (TC_ACT_REDIRECT, mac)


def test_drops_are_direct_only_for_marked_packets_also_from_the_denial_cache(tunnel: Tunnel) -> None:
    for mac, bits in ((DIRECT_MAC, HopBits.DIRECT), (A.mac, 0)):
        assert [receive(tunnel, mac) for _ in range(2)] == [(EventKind.DROP, bits)] * 2


@pytest.mark.parametrize(("mac", "bits"), [(DIRECT_MAC, HopBits.DIRECT), (A.mac, 0)], ids=["marked", "unmarked"])
def test_replies_and_records_are_direct_if_the_first_packet_was(tunnel: Tunnel, mac: bytes, bits: int) -> None:
    here = tunnel.here
    here.allow(A, INGRESS)
    assert receive(tunnel, mac) == (EventKind.VERDICT, bits)
    here.realise(A.slot, 2)
    here.run("from_pod", udp(A, R, 5000, 4000), A.device)
    assert tunnel.reported().next_hop & HopBits.DIRECT == hop_bits_of(here.flow()[1]) == bits
