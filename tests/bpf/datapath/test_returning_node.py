"""Tests pods' flows to the address of a node that leaves the cluster, or joins it.

A replaced node is absent for a while. A flow that stayed masqueraded would count as the sender's
node, so host policy would deny a pod that it allows.
"""

from contextlib import closing

import pytest

from cilia.abi.enums import DropReason, IpcacheFlag, NextHopKind
from cilia.kernel.datapath.clock import TICKS_PER_SECOND
from laboratory.datapath.packets import tcp, udp
from laboratory.datapath.rig import (
    EGRESS,
    NAT_PROGRAMS,
    NODE,
    REMOTE_NODE,
    TC_ACT_REDIRECT,
    TC_ACT_SHOT,
    WORLD,
    A,
    Pod,
    node,
    populate,
    reset,
)
from services.agent.base.address import prefix
from services.agent.core.endpoint.hold_map import HoldMap
from tests.bpf.datapath.test_masquerade import ends, out

PEER = Pod("192.0.2.77", REMOTE_NODE)
MASQUERADED, TUNNELLED = "masqueraded", "tunnelled"


@pytest.fixture(scope="module")
def overlay():
    with node(variables={"masquerades": 1}, programs=NAT_PROGRAMS) as made:
        yield made


@pytest.fixture(scope="module")
def native():
    variables = {"masquerades": 1, "is_native": 1, "ticks_per_second": TICKS_PER_SECOND}
    with node(variables=variables, has_overlay=False, programs=NAT_PROGRAMS) as made:
        yield made


def prepare(here):
    reset(here)
    populate(here)
    here.allow(A, EGRESS)
    return here


def add_node(here):
    here.locate(PEER.address, REMOTE_NODE, PEER.address, routed=True, flags=IpcacheFlag.KEEPS_PODS)
    here.renew(PEER.address)


def path_of(here, frame):
    here.run("from_pod", frame, "lxc1")
    _, entry = here.flow()
    return TUNNELLED if entry.side[entry.initiator].kind == NextHopKind.TUNNEL else MASQUERADED


@pytest.mark.parametrize("make", [tcp, udp])
def test_flow_that_began_without_the_node_uses_the_tunnel_once_it_is_back(overlay, make):
    here = prepare(overlay)
    assert path_of(here, make(A, PEER)) == MASQUERADED
    add_node(here)
    assert path_of(here, make(A, PEER)) == TUNNELLED


def test_pod_is_masqueraded_towards_a_node_that_does_not_keep_pod_addresses(overlay):
    here = prepare(overlay)
    here.locate(PEER.address, REMOTE_NODE, PEER.address, routed=True)
    assert path_of(here, tcp(A, PEER)) == MASQUERADED


def test_held_pod_opens_no_flow_to_another_node_but_keeps_its_open_ones(overlay):
    here = prepare(overlay)
    add_node(here)
    assert path_of(here, udp(A, PEER, 4000, 80)) == TUNNELLED
    with closing(HoldMap(here.objects)) as holds:
        holds.replace(A.id, {prefix(f"{PEER.address}/32"): 1})
        here.renew(A.address)
        fates = [here.run("from_pod", udp(A, PEER, port, 80), "lxc1").retval for port in (4000, 4001)]
        holds.replace(A.id, {})
    assert fates == [TC_ACT_REDIRECT, TC_ACT_SHOT]


def test_open_connection_stays_masqueraded_until_its_port_is_reused(overlay):
    here = prepare(overlay)
    assert path_of(here, tcp(A, PEER)) == MASQUERADED
    add_node(here)
    assert path_of(here, tcp(A, PEER, flags="A")) == MASQUERADED
    assert path_of(here, tcp(A, PEER)) == TUNNELLED


def test_tunnelled_connection_sends_nothing_while_its_node_is_deleted_and_then_resumes(overlay):
    here, segment = prepare(overlay), tcp(A, PEER, flags="PA")
    add_node(here)
    assert path_of(here, tcp(A, PEER)) == TUNNELLED
    here.locate(PEER.address, WORLD)
    here.renew(PEER.address)
    here.events()
    assert here.run("from_pod", segment, "lxc1").retval == TC_ACT_SHOT
    assert [each.reason for each in here.events()] == [DropReason.NO_REMOTE_NODE]
    add_node(here)
    assert here.run("from_pod", segment, "lxc1").retval == TC_ACT_REDIRECT
    assert path_of(here, segment) == TUNNELLED


def test_new_connection_with_the_same_ports_reaches_a_machine_that_left_the_cluster(overlay):
    here = prepare(overlay)
    add_node(here)
    assert path_of(here, tcp(A, PEER)) == TUNNELLED
    here.locate(PEER.address, WORLD)
    here.renew(PEER.address)
    assert path_of(here, tcp(A, PEER)) == MASQUERADED


def source_after_check(here, frame):
    """Return the source address with which a frame leaves when its mapping is next checked."""
    for key, entry in here.nat.items():
        here.nat.update(key, entry._replace(checked=(entry.checked - 2 * TICKS_PER_SECOND) % 2**32))
    return ends(out(here, frame))[0]


@pytest.mark.parametrize("make", [tcp, udp])
def test_mapping_ends_when_its_destination_can_route_to_pods(native, make):
    here = prepare(native)
    assert [source_after_check(here, make(A, PEER)) for _ in range(2)] == [NODE, NODE]
    add_node(here)
    assert source_after_check(here, make(A, PEER)) == A.address
    assert here.nat.items() == []


def test_open_connection_keeps_its_mapping_when_its_destination_can_route_to_pods(native):
    here = prepare(native)
    assert source_after_check(here, tcp(A, PEER)) == NODE
    add_node(here)
    assert source_after_check(here, tcp(A, PEER, flags="A")) == NODE
