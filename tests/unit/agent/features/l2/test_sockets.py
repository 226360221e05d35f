"""Tests the L2 announcer's sockets and carrier detection on a veth pair."""

import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.namespaces import create_namespace, delete_namespace, ip
from cilia.runtime.net.netns import inside
from cilia.runtime.net.readiness import readable
from services.agent.base.datapath.netlink.queries import ifindex, mac_of, read_carrier
from services.agent.features.l2.neighbours import SOLICITED_NODES
from services.agent.features.l2.sockets import GROUPS_PER_SOCKET, LinkSockets, receive
from tests.unit.agent.features.l2.test_neighbours import request, solicitation

Ends = tuple[LinkSockets, LinkSockets]


@pytest.fixture
def ends() -> Iterator[Ends]:
    name = f"cilia-uplink-{os.getpid()}"
    create_namespace(name)
    try:
        with inside(netns_path(name)):
            # Without addresses, the devices send no solicitations of their own.
            quiet = [f"link set {each} addrgenmode none" for each in ("own", "peer")]
            ip("", ["link add own type veth peer name peer", *quiet, "link set own up", "link set peer up"])
            with closing(LinkSockets(ifindex("own"))) as own, closing(LinkSockets(ifindex("peer"))) as peer:
                yield own, peer
    finally:
        delete_namespace(name)


def test_l2_announcer_sockets_receive_only_arp_and_nd_requests_of_their_link(ends: Ends) -> None:
    own, peer = ends
    tagged = request()[:12] + b"\x81\x00\x00\x07" + request(pdst="192.0.2.7")[12:]
    others = (solicitation({"nh": 17}), solicitation({"hlim": 254}), solicitation({}, type=128))
    for frame in (*others, solicitation({}), tagged, request()):
        peer.send(frame)
    for opened, frame in ((own.solicitations, solicitation({})), (own.arp, request())):
        heard: list[bytes] = []
        while not heard and readable([opened], 30):
            heard += receive(opened)
        assert heard == [frame]


def test_l2_announcer_multicast_membership_scales_past_per_socket_limit(ends: Ends) -> None:
    groups = [SOLICITED_NODES + number.to_bytes(3) for number in range(1, GROUPS_PER_SOCKET + 20)]
    for wanted in (groups[10:], groups[:20], []):
        ends[0].join_groups(set(wanted))
        joined = Path("/proc/thread-self/net/igmp6").read_text()
        assert [group for group in groups if group.hex() in joined] == wanted


def test_l2_announcer_detects_brief_carrier_loss(ends: Ends) -> None:
    before = read_carrier(ifindex("own"))
    assert (before.is_up, before.mac.hex(":")) == (True, mac_of("own"))
    ip("", ["link set peer down", "link set peer up"])
    assert read_carrier(ifindex("own")) == before._replace(changes=before.changes + 2)
    ip("", ["link set own down"])
    assert not read_carrier(ifindex("own")).is_up
    assert not read_carrier(ifindex("lo")).is_up
    ends[0].send(request())
    assert not list(receive(ends[0].arp))
