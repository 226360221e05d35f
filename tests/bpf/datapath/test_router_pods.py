"""Tests which source addresses a router pod may use, and which identity its packets have."""

from collections.abc import Iterator
from typing import NamedTuple

import pytest

from cilia.abi import maps
from cilia.abi.enums import DeviceRole, DropReason, EventKind, IpcacheFlag
from cilia.abi.structs import Device
from cilia.contracts.tables import Pool
from laboratory.datapath import rig
from laboratory.datapath.packets import error, tcp, udp
from laboratory.datapath.rig import (
    EGRESS,
    GATEWAY_MAC,
    INGRESS,
    LINK_PROGRAMS,
    OTHER_NODE,
    TC_ACT_OK,
    TC_ACT_REDIRECT,
    TC_ACT_SHOT,
    WORLD,
    A,
    B,
    Node,
    Pod,
    R,
    mapped,
)
from laboratory.service_maps import WEB, service_view, set_services
from services.agent.core.endpoint.subsystem import write_pools
from tests.bpf.datapath.test_tunnel_senders import STRANGER, Tunnel, open_tunnel

pytestmark = pytest.mark.usefixtures("one_cpu")
POOLS = (Pool("10.0.0.0/8", 24, excluded=("10.8.0.0/24",)), Pool("fd00::/16", 64))
ROUTER_MAC = GATEWAY_MAC[:5] + b"r"


class Ends(NamedTuple):
    """The ends of one family. ``client`` is the outside address, sent by the router A."""

    router: Pod
    client: Pod
    local: Pod
    remote: Pod
    world: Pod
    others: tuple[str, ...]


@pytest.fixture(params=["IPv4", "IPv6"])
def ends(request: pytest.FixtureRequest) -> Ends:
    if request.param == "IPv6":
        others = (rig.NODE6, rig.OTHER_NODE6, rig.GATEWAY6, "fd00:2::99", "fd00:1::99", "::1", WEB.cluster_ips[1])
        return Ends(rig.A6, A._replace(address="fd08::2"), rig.B6, rig.R6, rig.W6, others)
    others = (rig.NODE, OTHER_NODE, rig.GATEWAY, "10.2.0.99", "10.1.0.99", "127.0.0.1", WEB.cluster_ips[0])
    return Ends(A, A._replace(address="10.8.0.2"), B, R, rig.W, others)


@pytest.fixture(scope="module")
def opened() -> Iterator[Tunnel]:
    with open_tunnel({"marks_direct_flows": 1}, programs=LINK_PROGRAMS | {"from_overlay"}) as made:
        yield made


@pytest.fixture
def here(opened: Tunnel) -> Node:
    """A is a router that may send anywhere, and B admits only A."""
    node = opened.here
    rig.reset(node)
    rig.populate(node)
    set_services(node.objects)
    write_pools(node.objects, node.note_change, POOLS)
    set_router(node, A, is_router=True)
    set_router(node, B, is_router=False)
    node.allow(A, EGRESS)
    node.allow(B, INGRESS, A.identity)
    return node


def set_router(node: Node, pod: Pod, *, is_router: bool) -> None:
    role, ipv6 = DeviceRole.ROUTER if is_router else DeviceRole.UNKNOWN, rig.A6 if pod == A else rig.B6
    with node.objects.map(maps.DEVICES) as devices:
        devices.update(node.devices[pod.device], Device(mapped(pod.address), mapped(ipv6.address), role, 0))
    node.note_change()


def send(node: Node, frame: bytes, sender: Pod = A) -> bytes | DropReason:
    """Return the MAC address that a pod's frame is delivered to, or why it is dropped."""
    node.events()
    ran = node.run("from_pod", frame, sender.device)
    return DropReason(node.events()[-1].reason) if ran.retval == TC_ACT_SHOT else ran.packet[:6]


def test_forwarded_flow_has_the_routers_identity_and_replies_return_after_changes(here: Node, ends: Ends) -> None:
    assert send(here, udp(ends.client, ends.local)) == B.mac
    (event,) = here.events()
    assert (event.source, event.identity) == (mapped(ends.client.address), (A.identity, B.identity))
    for _ in range(2):
        assert send(here, udp(ends.local, ends.client, 53, 40000), B) == A.mac
        assert send(here, udp(ends.client, ends.local)) == B.mac
        here.note_change()


def test_forwarded_flow_needs_both_policies_and_gains_nothing_from_its_address(here: Node, ends: Ends) -> None:
    rig.empty(here.policy)
    here.allow(B, INGRESS, A.identity)
    assert send(here, udp(ends.client, ends.local)) is DropReason.POLICY_DENIED
    rig.empty(here.policy)
    here.allow(A, EGRESS)
    here.allow(B, INGRESS, WORLD)
    assert send(here, udp(ends.client, ends.local)) is DropReason.POLICY_DENIED


def test_router_cannot_use_an_address_of_the_cluster(here: Node, ends: Ends) -> None:
    set_services(here.objects, service_view([ends.local.address]))
    for address in (ends.local.address, ends.remote.address, *ends.others):
        assert send(here, udp(A._replace(address=address), ends.world)) is DropReason.INVALID_SOURCE, address


def test_other_pod_beside_a_router_keeps_source_verification(here: Node, ends: Ends) -> None:
    here.allow(B, EGRESS)
    assert send(here, udp(ends.client, ends.local)) == B.mac
    assert send(here, udp(B._replace(address=ends.client.address), ends.local), B) is DropReason.INVALID_SOURCE


@pytest.mark.parametrize("change", ["revoked", "new block", "new pool"])
def test_open_forwarded_flow_ends_in_both_directions(here: Node, ends: Ends, change: str) -> None:
    assert send(here, udp(ends.client, ends.local)) == B.mac
    if change == "revoked":
        set_router(here, A, is_router=False)
        assert send(here, udp(ends.local, ends.client, 53, 40000), B) is DropReason.NO_ENDPOINT
    elif change == "new pool":
        write_pools(here.objects, here.note_change, (*POOLS, Pool("10.8.0.0/24", 26), Pool("fd08::/48", 64)))
    else:
        here.block(ends.client.address, OTHER_NODE)
    assert send(here, udp(ends.client, ends.local)) is DropReason.INVALID_SOURCE


def test_router_cannot_answer_for_a_server_that_a_pod_has_called(here: Node, ends: Ends) -> None:
    here.allow(B, EGRESS)
    server = A._replace(address=ends.world.address)
    for request, answers in (
        (udp(ends.local, ends.world), [udp(server, ends.local, 53, 40000)]),
        (tcp(ends.local, ends.world), [tcp(server, ends.local, 80, 40000, flags) for flags in ("SA", "S", "R")]),
    ):
        assert isinstance(send(here, request, B), bytes)
        assert {send(here, each) for each in answers} == {DropReason.CT_INVALID}
        assert send(here, error(ends.router, ends.local, request)) is DropReason.CT_INVALID


def test_router_reports_errors_about_replies_to_its_clients(here: Node, ends: Ends) -> None:
    assert send(here, udp(ends.client, ends.local)) == B.mac
    assert send(here, error(ends.router, ends.local, udp(ends.local, ends.client, 53, 40000))) == B.mac


def test_forwarded_flow_reaches_a_service(here: Node, ends: Ends) -> None:
    set_services(here.objects, service_view([ends.local.address]))
    frontend = Pod(WEB.cluster_ips[":" in ends.local.address], 0)
    for _ in range(3):
        asked = here.run("from_pod", udp(ends.client, frontend, dport=80), A.device).packet
        assert asked[12:] == udp(ends.client, ends.local, dport=8080)[12:]
        here.note_change()
        answer = here.run("from_pod", udp(ends.local, ends.client, 8080, 40000), B.device).packet
        assert (answer[:6], answer[12:]) == (A.mac, udp(frontend, ends.client, 80, 40000)[12:])


def test_only_forwarded_packets_are_marked_in_the_tunnel(here: Node, ends: Ends) -> None:
    for source, is_marked in 2 * ((ends.client, True), (ends.router, False)):
        action, frame = here.run("from_pod", udp(source, ends.remote), A.device)[:2]
        assert (action, frame[6:12] == ROUTER_MAC) == (TC_ACT_REDIRECT, is_marked)


def test_remote_routers_flow_has_its_identity_and_is_answered_by_tunnel(opened: Tunnel, here: Node, ends: Ends) -> None:
    here.allow(B, INGRESS, R.identity)
    opened.send(OTHER_NODE, R.identity, udp(ends.client._replace(mac=ROUTER_MAC), ends.local))
    event = opened.reported()
    assert (event.kind, event.identity) == (EventKind.VERDICT, (R.identity, B.identity))
    here.note_change()
    assert here.run("from_pod", udp(ends.local, ends.client, 53, 40000), B.device).retval == TC_ACT_REDIRECT


@pytest.mark.parametrize("flaw", ["no mark", "no node", "other cluster", "node's identity", "third node's pod"])
def test_tunnelled_packet_with_a_foreign_source_is_refused(opened: Tunnel, here: Node, flaw: str) -> None:
    here.allow(B, INGRESS)
    here.block("10.3.0.0/24", "192.0.2.3")
    if flaw == "other cluster":
        here.locate(OTHER_NODE, rig.REMOTE_NODE, OTHER_NODE, routed=True, flags=IpcacheFlag.FOREIGN)
    source = Pod(
        "10.3.0.9" if flaw == "third node's pod" else "10.8.0.2", 0, mac=A.mac if flaw == "no mark" else ROUTER_MAC
    )
    key = rig.HOST if flaw == "node's identity" else R.identity
    opened.send(STRANGER if flaw == "no node" else OTHER_NODE, key, udp(source, B))
    assert opened.reported().reason == DropReason.UNKNOWN_SENDER


def test_host_routes_a_flow_to_a_routers_client_under_the_routers_policy(here: Node, ends: Ends) -> None:
    request = udp(ends.world, ends.client)
    assert here.run("to_pod", request, A.device).retval == TC_ACT_SHOT
    here.allow(A, INGRESS, WORLD)
    here.allow(B, INGRESS, WORLD)
    assert here.run("to_pod", request, B.device).retval == TC_ACT_SHOT
    assert here.run("to_pod", request, A.device).retval == TC_ACT_OK
    here.note_change()
    assert here.run("from_pod", udp(ends.client, ends.world, 53, 40000), A.device).retval == TC_ACT_OK
