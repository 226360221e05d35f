"""Tests that a pod that reuses an IP address inherits no flow of the previous pod, on any node."""

import time
from collections.abc import Iterator
from contextlib import closing

import pytest

from cilia.abi.enums import DropReason
from cilia.kernel.datapath.clock import TICKS_PER_SECOND
from laboratory.datapath.packets import tcp, udp
from laboratory.datapath.rig import (
    A6,
    B6,
    EGRESS,
    INGRESS,
    POD_PROGRAMS,
    R6,
    TC_ACT_SHOT,
    A,
    B,
    Node,
    R,
    node,
    populate,
)
from services.agent.base.address import ip_to_int
from services.agent.core.ipcache.generations import NewOwners, Takeover

FAMILIES = ["IPv4", "IPv6"]
ENDS = {"IPv4": (A, B, R), "IPv6": (A6, B6, R6)}
OTHER = 1099


@pytest.fixture(scope="module")
def native() -> Iterator[Node]:
    with node(
        variables={"is_native": 1}, has_overlay=False, programs=POD_PROGRAMS | {"from_uplink", "read_clock"}
    ) as here:
        yield here


@pytest.fixture
def routed(native: Node) -> Node:
    """A node without tunnels, whose A may begin flows with everybody and accepts none."""
    native.flows.delete_many([key for key, _ in native.flows.items()])
    native.flows6.delete_many([key for key, _ in native.flows6.items()])
    native.policy.delete_many([key for key, _ in native.policy.items()])
    populate(native)
    native.allow(A, EGRESS)
    while native.events():
        pass
    return native


def dropped(here: Node) -> DropReason:
    return DropReason(here.events()[-1].reason)


@pytest.mark.parametrize("family", FAMILIES)
@pytest.mark.parametrize("packets", ["TCP", "UDP"])
def test_remote_pod_reusing_ip_inherits_no_conntrack_entries(routed: Node, family: str, packets: str) -> None:
    client, _, server = ENDS[family]
    first, answer = (
        (tcp(client, server), tcp(server, client, 80, 40000, flags="PA"))
        if packets == "TCP"
        else (udp(client, server), udp(server, client, 53, 40000))
    )
    routed.locate(server.address, server.identity, owner=7)
    assert routed.run("from_pod", first, "lxc1").retval != TC_ACT_SHOT
    assert routed.run("from_uplink", answer, "uplink").retval != TC_ACT_SHOT
    relabelled = OTHER
    routed.locate(server.address, relabelled, owner=7)
    routed.renew(server.address)
    assert routed.run("from_uplink", answer, "uplink").retval != TC_ACT_SHOT, "the same pod, with other labels"
    for identity in (relabelled, server.identity):
        routed.locate(server.address, identity, owner=8)
        routed.renew(server.address)
        routed.events()
        assert routed.run("from_uplink", answer, "uplink").retval == TC_ACT_SHOT
        assert dropped(routed) == DropReason.POLICY_DENIED
    routed.locate(server.address, server.identity, owner=7)
    routed.renew(server.address)
    assert routed.run("from_uplink", answer, "uplink").retval != TC_ACT_SHOT, "nobody else has touched its flow"


@pytest.mark.parametrize("family", FAMILIES)
@pytest.mark.parametrize(("owner", "age_seconds", "continues"), [(8, 20, True), (8, 0, False), (9, 20, False)])
def test_flow_continues_if_it_began_after_the_new_pod_got_the_ip(routed, family, owner, age_seconds, continues):
    client, _, server = ENDS[family]
    routed.locate(server.address, server.identity, owner=7)
    assert routed.run("from_pod", udp(client, server), "lxc1").retval != TC_ACT_SHOT
    time.sleep(3 / TICKS_PER_SECOND)
    with closing(NewOwners(routed.objects)) as owners:
        owners.record([Takeover(ip_to_int(server.address), owner, age_seconds)])
    routed.locate(server.address, server.identity, owner=8)
    routed.renew(server.address)
    assert (routed.run("from_uplink", udp(server, client, 53, 40000), "uplink").retval != TC_ACT_SHOT) == continues


@pytest.mark.parametrize("family", FAMILIES)
def test_pod_reusing_ip_can_open_flows_on_same_ports(routed: Node, family: str) -> None:
    client, _, server = ENDS[family]
    routed.locate(server.address, server.identity, owner=7)
    assert routed.run("from_pod", tcp(client, server), "lxc1").retval != TC_ACT_SHOT
    routed.locate(server.address, server.identity, owner=8)
    routed.renew(server.address)
    assert routed.run("from_pod", tcp(client, server), "lxc1").retval != TC_ACT_SHOT
    assert routed.run("from_uplink", tcp(server, client, 80, 40000, flags="SA"), "uplink").retval != TC_ACT_SHOT


@pytest.mark.parametrize("family", FAMILIES)
def test_local_pod_reusing_ip_inherits_no_conntrack_entries(routed: Node, family: str) -> None:
    client, server, _ = ENDS[family]
    routed.allow(server, INGRESS)
    routed.allow(server, EGRESS)
    answer = tcp(server, client, 80, 40000, flags="PA")
    assert routed.run("from_pod", tcp(client, server), "lxc1").retval != TC_ACT_SHOT
    assert routed.run("from_pod", answer, "lxc2").retval != TC_ACT_SHOT
    routed.add_pod(server._replace(id=9))
    routed.renew(server.address)
    routed.events()
    assert routed.run("from_pod", answer, "lxc2").retval == TC_ACT_SHOT
    assert dropped(routed) == DropReason.POLICY_DENIED


@pytest.mark.parametrize("family", FAMILIES)
def test_flow_survives_while_its_addresses_are_temporarily_unknown(routed: Node, family: str) -> None:
    client, _, server = ENDS[family]
    answer = tcp(server, client, 80, 40000, flags="PA")
    routed.locate(server.address, server.identity, owner=7)
    assert routed.run("from_pod", tcp(client, server), "lxc1").retval != TC_ACT_SHOT
    routed.locate(server.address, server.identity)
    routed.renew(server.address)
    assert routed.run("from_uplink", answer, "uplink").retval != TC_ACT_SHOT
    routed.locate(server.address, server.identity, owner=7)
    routed.renew(server.address)
    assert routed.run("from_uplink", answer, "uplink").retval != TC_ACT_SHOT
