"""Tests packets between clusters: which identities a tunnel may carry, and pods on unknown nodes.

The map entries are those that the agent computes from the clusters' records.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from random import Random
from socket import AF_PACKET, SOCK_RAW, socket

import pytest
from scapy.data import ETH_P_IP
from scapy.layers.inet import ICMP, IP
from scapy.layers.l2 import Ether
from scapy.layers.vxlan import VXLAN

from cilia.abi import maps, structs
from cilia.abi.enums import DropReason, EventKind
from cilia.contracts.identities import CLUSTER_ID_BITS, Numbering
from cilia.contracts.ids import NodeName
from cilia.contracts.mesh import Cluster
from cilia.contracts.tables import Node as NodeRow
from cilia.kernel.datapath.links import AttachType
from laboratory.datapath.packets import tcp, udp
from laboratory.datapath.rig import (
    A6,
    EGRESS,
    GATEWAY,
    HOST,
    INGRESS,
    LINK_PROGRAMS,
    NAT_PROGRAMS,
    OTHER_NODE,
    REMOTE_NODE,
    TC_ACT_OK,
    TC_ACT_SHOT,
    TC_ACT_UNSPEC,
    A,
    Node,
    Pod,
    node,
    populate,
)
from services.agent.base.address import pack_ip
from services.agent.features.mesh.claims import PrefixClaims
from services.agent.features.mesh.desired import location_of
from tests.bpf.datapath.test_traffic import attach
from tests.bpf.datapath.test_tunnel_senders import FALSE, FRESH, SECONDS, UNKNOWN, Sender, Tunnel, open_tunnel

B1 = NodeRow(NodeName("b/n1"), "192.0.2.17", pod_cidrs=("10.20.1.0/24", "fd00:20:1::/64"), addresses=("192.0.2.18",))
C1 = NodeRow(NodeName("c/n1"), "192.0.2.33", pod_cidrs=("10.30.1.0/24",))
LIAR = NodeRow(NodeName("c/n2"), OTHER_NODE, pod_cidrs=("10.30.2.0/24",), addresses=("192.0.2.34",))
"""A node of c that says it is one of ours."""
OF_B, OF_B6, OF_C = Pod("10.20.1.9", 0), Pod("fd00:20:1::9", 0), Pod("10.30.1.9", 0)
UNPLACED, UNPLACED6 = Pod("10.20.7.9", 0), Pod("fd00:20:7::9", 0)
OURS, THEIRS, THIRD = (cluster_id << 16 | 300 for cluster_id in (1, 2, 3))
UNKNOWN_OF_B = Numbering(2).unknown_pod


def join(here: Node, ids: tuple[int, ...] = (1, 2, 3), bits: int = 8, *, tunnels: bool = True) -> None:
    """Make the node one of the first of three clusters."""
    with here.objects.map(maps.NUMBERING) as word:
        word.update(0, structs.Numbering(ids[0], Numbering(ids[0], bits).shift))
    claims = PrefixClaims()
    b, c = Cluster("b", ids[1], bits, ("10.20.0.0/16", "fd00:20::/32")), Cluster("c", ids[2], bits, ("10.30.0.0/16",))
    claims.set_clusters([b, c])
    claims.feed_nodes({row.name: row for row in (NodeRow(NodeName("n2"), OTHER_NODE), B1, C1, LIAR)}, ())
    for prefix, claim in claims.holding.items():
        key = structs.IpcacheKey(prefix.length, pack_ip(prefix.address))
        here.ipcache.update(key, structs.IpcacheEntry(*location_of(claim, tunnels=tunnels)))
    here.note_change()


@pytest.fixture(scope="module")
def opened() -> Iterator[Tunnel]:
    with open_tunnel(programs=LINK_PROGRAMS | {"from_overlay", "to_overlay"}) as made:
        yield made


@pytest.fixture
def tunnel(opened: Tunnel) -> Tunnel:
    join(opened.here)
    return opened


SENDERS = {
    "b's pod": Sender(B1.ipv4, THEIRS, OF_B, A, THEIRS),
    "b's pod of IPv6": Sender(B1.ipv4, THEIRS, OF_B6, A6, THEIRS),
    "b's pod, from another address of its node": Sender("192.0.2.18", THEIRS, OF_B, A, THEIRS),
    "b's host": Sender(B1.ipv4, HOST, Pod("10.20.1.1", HOST), A, REMOTE_NODE),
    "our pod": Sender(OTHER_NODE, OURS, FRESH, A, OURS),
    "our pod with a number from before the mesh": Sender(OTHER_NODE, 300, FRESH, A, 300),
    "b with our number": Sender(B1.ipv4, OURS, OF_B, A, reason=FALSE),
    "b with our number by IPv6": Sender(B1.ipv4, OURS, OF_B6, A6, reason=FALSE),
    "b with a number of no cluster": Sender(B1.ipv4, 300, OF_B, A, reason=FALSE),
    "b as our unknown pod": Sender(B1.ipv4, 255, OF_B, A, reason=FALSE),
    "b's health endpoint to a pod": Sender(B1.ipv4, 4, Pod("10.20.1.0", 4), A, reason=FALSE),
    "b with c's number": Sender(B1.ipv4, THIRD, OF_B, A, reason=FALSE),
    "b's pod as a host": Sender(B1.ipv4, HOST, OF_B, A, reason=FALSE),
    "b's host as its pod": Sender(B1.ipv4, THEIRS, Pod("10.20.1.1", 0), A, reason=FALSE),
    "our node with b's number": Sender(OTHER_NODE, THEIRS, FRESH, A, reason=FALSE),
    "our node as b's pod": Sender(OTHER_NODE, THEIRS, OF_B, A, reason=UNKNOWN),
    "b as our pod": Sender(B1.ipv4, OURS, FRESH, A, reason=UNKNOWN),
    "b as c's pod": Sender(B1.ipv4, THIRD, OF_C, A, reason=UNKNOWN),
    "c as our node, from its other address": Sender("192.0.2.34", OURS, FRESH, A, reason=UNKNOWN),
    "c as our node, from its gateway": Sender("10.30.2.1", OURS, FRESH, A, reason=UNKNOWN),
    "b from no block": Sender(B1.ipv4, THEIRS, UNPLACED, A, reason=DropReason.NO_REMOTE_NODE),
}


@pytest.mark.parametrize("sender", SENDERS.values(), ids=SENDERS)
def test_tunnel_drops_identity_or_source_ip_of_another_cluster(tunnel: Tunnel, sender: Sender) -> None:
    """The datapath drops tunnel packets whose identity or source belongs to another cluster."""
    event = tunnel.event(sender.outer, sender.key, sender.source, sender.target)
    assert event.reason == sender.reason
    assert sender.reason or event.identity[0] == sender.identity


def test_established_flow_with_identity_of_another_cluster_is_dropped(tunnel: Tunnel) -> None:
    for key, reason in ((THEIRS, 0), (OURS, FALSE), (THIRD, FALSE)):
        tunnel.send(B1.ipv4, key, udp(OF_B, A, 44000))
        assert tunnel.reported().reason == reason


@pytest.mark.parametrize("bits", CLUSTER_ID_BITS)
def test_tunnel_identity_is_intact_and_validated_for_every_cluster_id_width(tunnel: Tunnel, bits: int) -> None:
    """A cluster's first, last and a random identity arrive intact from the tunnel in the event."""
    pick, last = Random(bits), (1 << bits) - 1
    for ids in ((1, last, last - 1), (last, 1, 2), tuple(pick.sample(range(1, last + 1), 3))):
        join(tunnel.here, ids, bits)
        senders = dict(zip(ids, ((OTHER_NODE, FRESH), (B1.ipv4, OF_B), (C1.ipv4, OF_C)), strict=True))
        for claimed in ids:
            numbers = Numbering(claimed, bits).numbers
            for number in (numbers[0], numbers[-1], pick.choice(numbers)):
                for cluster_id, (outer, pod) in senders.items():
                    event = tunnel.event(outer, number, pod, A)
                    if cluster_id == claimed:
                        assert (event.kind, event.identity[0]) == (EventKind.VERDICT, number)
                    else:
                        assert event.reason == FALSE, f"cluster {cluster_id} passed as {number:#x}"


def test_highest_identity_is_not_truncated_in_vxlan_header(tunnel: Tunnel) -> None:
    """The highest identity is not truncated in the VXLAN header."""
    here, greatest = tunnel.here, A._replace(identity=Numbering(255).numbers[-1])
    netlink = here.namespace.netlink
    here.add_pod(greatest)
    here.allow(A, EGRESS)
    netlink.neigh("add", dst=B1.ipv4, lladdr="02:00:00:00:00:17", ifindex=here.devices["uplink"], state=0x80)
    for device in ("lxc1", "plxc1"):
        netlink.link("set", index=here.namespace.ifindex(device), state="up")
    with ExitStack() as stack:
        stack.callback(here.add_pod, A)
        with here.namespace.inside():
            pod, wire = (stack.enter_context(socket(AF_PACKET, SOCK_RAW)) for _ in range(2))
            pod.bind(("plxc1", 0))
            wire.bind(("beyond", ETH_P_IP))
        wire.settimeout(SECONDS)
        attach(here, stack, "from_pod", AttachType.TCX_INGRESS, "lxc1")
        pod.send(udp(A, OF_B))
        sent = Ether(wire.recv(2048))
    assert (sent[IP].dst, sent[VXLAN].vni) == (B1.ipv4, 0xFF_FFFF)
    assert (greatest.identity, UNKNOWN_OF_B) in [event.identity for event in here.events()]


@pytest.fixture(scope="module", params=[True, False], ids=["overlay", "native"])
def member(request: pytest.FixtureRequest) -> Iterator[Node]:
    """A node that masquerades, and whose pod may do anything."""
    variables, programs = {"masquerades": 1, "is_native": not request.param}, NAT_PROGRAMS | {"to_pod", "to_overlay"}
    with node(variables=variables, has_overlay=request.param, programs=programs) as here:
        populate(here)
        here.allow(A, EGRESS)
        here.allow(A, INGRESS)
        join(here, tunnels=request.param)
        yield here


@pytest.mark.parametrize(("ours", "theirs"), [(A, UNPLACED), (A6, UNPLACED6)], ids=["IPv4", "IPv6"])
def test_traffic_of_pod_on_unknown_node_is_dropped_both_ways(member: Node, ours: Pod, theirs: Pod) -> None:
    ways = [("from_pod", tcp(ours, theirs), "lxc1"), ("from_uplink", tcp(theirs, ours), "uplink")]
    if ours == A:
        own = tcp(Pod(GATEWAY, HOST), theirs)
        ways += [("to_overlay", own, "overlay"), ("to_pod", own, "lxc2")]
    for program, frame, device in ways:
        assert member.run(program, frame, device).retval == TC_ACT_SHOT, program
        assert [event.reason for event in member.events()] == [DropReason.NO_REMOTE_NODE], program


def test_masquerading_treats_remote_cluster_pods_and_nodes_like_local_cluster(member: Node) -> None:
    def is_left_alone(frame: bytes) -> bool:
        ran = member.run("to_uplink", frame, "uplink")
        return (ran.retval, ran.packet) == (TC_ACT_UNSPEC, frame)

    assert all(map(is_left_alone, (tcp(A, OF_B), tcp(A6, OF_B6), tcp(A, UNPLACED))))
    assert is_left_alone(tcp(A, Pod(B1.ipv4, 0))) == is_left_alone(tcp(A, Pod(OTHER_NODE, 0)))
    if member.variables["is_native"]:
        assert member.run("from_pod", tcp(A, OF_B), "lxc1").retval == TC_ACT_OK
        assert member.events()[-1].identity == (A.identity, UNKNOWN_OF_B)


@pytest.mark.parametrize("is_tracked", [False, True])
def test_reply_of_a_remote_health_endpoint_reaches_the_gateway(tunnel: Tunnel, is_tracked: bool) -> None:
    here, endpoint, link = tunnel.here, "10.20.1.0", Ether(src="02:00:00:00:00:01", dst="02:00:00:00:00:02")
    if is_tracked:
        request = link / IP(src=GATEWAY, dst=endpoint) / ICMP(id=1)
        assert here.run("to_overlay", bytes(request), "overlay").retval != TC_ACT_SHOT
    with here.namespace.inside(), socket(AF_PACKET, SOCK_RAW) as host:
        host.bind(("overlay", ETH_P_IP))
        host.settimeout(SECONDS)
        tunnel.send(B1.ipv4, 4, bytes(link / IP(src=endpoint, dst=GATEWAY) / ICMP(type=0, id=int(is_tracked))))
        assert Ether(host.recv(2048))[IP].src == endpoint
    assert EventKind.DROP not in [event.kind for event in here.events()]
