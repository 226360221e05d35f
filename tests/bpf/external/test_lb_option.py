"""Tests how a backend's node handles the IP option that carries the client and frontend addresses,
and which senders it trusts.
"""

import pytest

from cilia.abi.enums import DropReason, Way
from cilia.contracts.services import Forwarding
from laboratory.datapath.edge import (
    PEER,
    POD,
    ROUTER,
    Edge,
    got,
)
from laboratory.datapath.rig import (
    EGRESS,
    HOST,
    INGRESS,
    REMOTE_NODE,
    WORLD,
    A,
    empty,
    mapped,
)
from laboratory.datapath.talk import TCPS, UDPS, End, Talk
from laboratory.service_maps import WEB

PREFIX = 1 << 24 | 1


def first(talk: Talk, way: int, client: End | None = None, frontend: End | None = None) -> bytes:
    """Return a first packet as the other node relays it."""
    source = talk.peer.at(talk.client.port) if way == Way.DSR else talk.peer
    return talk.noted(talk.packet(source, talk.local), way, client, frontend)


def test_snat_backend_sees_ingress_node_as_client(edge: Edge, talk: Talk) -> None:
    assert edge.from_peer(first(talk, Way.SNAT)) == (POD, talk.packet(talk.peer, talk.local))
    assert (edge.events[-1].frontend, edge.events[-1].identity[0]) == (mapped(talk.frontend.address), WORLD)
    edge.here.realise(A.slot, 2)  # decided anew, by an answer
    assert edge.from_pod(talk.packet(talk.local, talk.peer, "SA")) == (
        PEER,
        talk.packet(talk.local, talk.peer, "SA", 63),
    )
    for later in (talk.packet(talk.peer, talk.local, "A"), talk.error(talk.packet(talk.local, talk.peer))):
        assert edge.from_peer(later) == (POD, later)


def test_dsr_backend_replies_to_client_from_service_address(edge: Edge, talk: Talk) -> None:
    edge.serve(talk.local, forwarding=Forwarding.DSR)
    for client, frontend in ((talk.client, talk.frontend), (talk.stranger, talk.peer.at(30_080))):
        assert edge.from_peer(first(talk, Way.DSR, client, frontend)) == (POD, talk.packet(client, talk.local))
        assert edge.from_pod(talk.packet(talk.local, client, "SA")) == (ROUTER, talk.packet(frontend, client, "SA", 63))
        for later in (talk.packet(client, talk.local, "A"), talk.error(talk.packet(talk.local, client))):
            assert edge.from_peer(later) == (POD, later)


@pytest.mark.parametrize("talk", UDPS, ids=str)
@pytest.mark.parametrize("way", [Way.SNAT, Way.DSR], ids=["SNAT", "DSR"])
def test_client_address_ip_option_is_stripped_from_fragments(edge: Edge, talk: Talk, way: Way) -> None:
    edge.serve(talk.local)
    source = talk.peer.at(talk.client.port)
    arrived = [got(edge.from_peer(talk.noted(each, way)), POD) for each in talk.fragments(source, talk.local)]
    assert arrived == talk.fragments(source if way is Way.SNAT else talk.client, talk.local)


@pytest.mark.parametrize("way", [Way.SNAT, Way.DSR], ids=["SNAT", "DSR"])
def test_policy_sees_original_client_ip_after_snat(edge: Edge, talk: Talk, way: Way) -> None:
    """Policy sees each client's own address, even after SNAT at the ingress node."""
    edge.serve(talk.local)
    empty(edge.here.policy)
    edge.here.locate(talk.client.address, PREFIX)
    for identity in (PREFIX, REMOTE_NODE, HOST):
        edge.here.allow(A, INGRESS, identity)
    for _ in range(2):
        assert edge.from_peer(first(talk, way, talk.stranger)) is DropReason.POLICY_DENIED
        assert got(edge.from_peer(first(talk, way)), POD)
    edge.here.locate(talk.client.address, WORLD)
    edge.here.renew(talk.client.address)
    assert edge.from_peer(first(talk, way)) is DropReason.POLICY_DENIED


@pytest.mark.parametrize("talk", UDPS, ids=str)
def test_load_balancer_ip_option_cannot_grant_pod_or_host_identity_to_client(edge: Edge, talk: Talk) -> None:
    edge.serve(talk.local)
    edge.here.allow(A, INGRESS)
    edge.here.locate(talk.node.address, HOST)
    for client in (talk.remote, talk.node, talk.peer):
        assert got(edge.from_peer(first(talk, Way.SNAT, client)), POD)
        assert edge.events[-1].identity[0] == WORLD
        assert edge.from_peer(first(talk, Way.DSR, client)) is DropReason.INVALID_SOURCE


@pytest.mark.parametrize("talk", UDPS, ids=str)
def test_dsr_requires_known_frontend_but_not_known_backend(edge: Edge, talk: Talk) -> None:
    edge.serve(talk.local)
    for frontend in (talk.frontend.at(81), talk.stranger.at(30_080), End(WEB.cluster_ips[talk.is_ipv6], 80)):
        assert edge.from_peer(first(talk, Way.DSR, frontend=frontend)) is DropReason.NO_BACKEND
    assert edge.from_peer(first(talk, Way.LOCAL)) is DropReason.INVALID_EXTENSION
    edge.serve(talk.remote)
    assert got(edge.from_peer(first(talk, Way.DSR)), POD)


@pytest.mark.parametrize("talk", TCPS, ids=str)
@pytest.mark.parametrize("way", [Way.SNAT, Way.DSR], ids=["SNAT", "DSR"])
def test_packet_with_load_balancer_ip_option_from_client_or_remote_pod_is_dropped(
    edge: Edge, talk: Talk, way: Way
) -> None:
    edge.serve(talk.remote)
    edge.connect(talk)
    for source, to in (
        (talk.client, talk.local),
        (talk.remote, talk.local),
        (talk.client, talk.frontend),
        (talk.peer, talk.frontend),
    ):
        for send in (edge.from_world, edge.from_peer):
            assert send(talk.noted(talk.packet(source, to, "A"), way)) is DropReason.UNKNOWN_SENDER


@pytest.mark.parametrize("talk", UDPS, ids=str)
def test_outbound_pod_packet_with_load_balancer_ip_option_is_dropped(native: Edge, talk: Talk) -> None:
    native.serve(talk.local)
    native.here.allow(A, EGRESS)
    native.from_world(talk.packet(talk.client, talk.node_port))
    for to in (talk.client, talk.stranger):
        assert native.from_pod(talk.noted(talk.packet(talk.local, to), Way.SNAT)) is DropReason.ENCAP_PROHIBITED


@pytest.mark.parametrize("talk", TCPS, ids=str)
@pytest.mark.parametrize("edge", ["overlay"], indirect=True)
def test_tunnelled_external_client_packet_needs_known_sender_node_and_flow(edge: Edge, talk: Talk) -> None:
    edge.serve(talk.local)
    edge.here.allow(A, INGRESS)
    assert edge.from_peer(talk.packet(talk.peer, talk.local)) is DropReason.INVALID_IDENTITY
    assert edge.from_peer(talk.packet(talk.client, talk.local)) is DropReason.UNKNOWN_SENDER
    for way, source in ((Way.SNAT, talk.peer), (Way.DSR, talk.client)):
        assert edge.from_world(first(talk, way)) is DropReason.UNKNOWN_SENDER
        assert got(edge.from_peer(first(talk, way)), POD)
        for packet in (first(talk, way), talk.packet(source, talk.local, "A")):
            assert edge.from_peer(packet, sender="192.0.2.66") is DropReason.UNKNOWN_SENDER


@pytest.mark.parametrize("talk", TCPS, ids=str)
def test_snated_external_client_does_not_get_node_identity_after_flow_state_loss(native: Edge, talk: Talk) -> None:
    """If a SNATed client's state is lost, its packets do not get the ingress node's identity."""
    assert got(native.from_peer(first(talk, Way.SNAT)), POD)
    empty(native.keys)
    empty(native.here.policy)
    native.here.allow(A, INGRESS, REMOTE_NODE)
    native.here.realise(A.slot, 2)
    assert native.from_peer(talk.packet(talk.peer, talk.local, "A")) is DropReason.POLICY_DENIED
    native.here.note_change()
    assert native.from_pod(talk.packet(talk.local, talk.peer, "A")) is DropReason.POLICY_DENIED


def test_external_service_client_with_node_address_has_world_identity(edge: Edge, talk: Talk) -> None:
    """A masqueraded pod reaches a HostPort with a node's address, and is treated as the world.

    Denying that pod does not deny the node's own traffic.
    """
    edge.serve(talk.local)
    empty(edge.here.policy)
    edge.here.allow(A, INGRESS, REMOTE_NODE)
    assert edge.from_world(talk.packet(talk.peer, talk.node_port)) is DropReason.POLICY_DENIED
    assert got(edge.from_world(talk.packet(talk.peer.at(40_000), talk.local)), POD)
    edge.here.allow(A, INGRESS, WORLD)
    assert got(edge.from_world(talk.packet(talk.peer, talk.node_port)), POD)


@pytest.mark.parametrize("talk", UDPS, ids=str)
def test_masqueraded_pod_inherits_no_verdict_from_snat_client_on_same_port(edge: Edge, talk: Talk) -> None:
    edge.serve(talk.local)
    empty(edge.here.policy)
    edge.here.locate(talk.client.address, PREFIX)
    edge.here.allow(A, INGRESS, PREFIX)
    assert got(edge.from_peer(first(talk, Way.SNAT)), POD)
    edge.idle(2)
    assert edge.from_world(talk.packet(talk.peer, talk.node_port)) is DropReason.POLICY_DENIED
