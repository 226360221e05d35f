"""Tests eviction from the table of external Service flows, and allocation of their SNAT ports."""

import socket

import pytest

from cilia.abi.enums import DropReason, Way
from cilia.contracts.services import Algorithm, Forwarding
from laboratory.datapath.edge import (
    FLOWS,
    PEER,
    POD,
    ROUTER,
    Edge,
    framed,
    got,
)
from laboratory.datapath.rig import (
    EGRESS,
    A,
    mapped,
)
from laboratory.datapath.talk import PORTS, TCPS, UDPS, Talk


def shake_hands(edge: Edge, port: int, acknowledged: int = 1_000_001) -> None:
    talk = TCPS[0]
    client = talk.client.at(port)
    assert got(edge.from_world(talk.packet(client, talk.frontend)), POD)
    edge.from_pod(talk.packet(talk.local, client, "SA", seq=1_000_000, ack=1))
    edge.from_world(talk.packet(client, talk.frontend, "A", ack=acknowledged))


def ports(edge: Edge) -> set[int]:
    return {flow.outer.remote_port for _, flow in edge.flows.items()}


def test_service_flow_flood_evicts_neither_established_tcp_nor_answered_udp_flows(native: Edge) -> None:
    talk = UDPS[0]
    native.serve(talk.local)
    shake_hands(native, 1000)
    native.from_world(talk.packet(talk.client, talk.frontend))
    native.from_pod(talk.packet(talk.local, talk.client))
    native.from_world(TCPS[0].packet(talk.client.at(1000), talk.frontend, "R", seq=1 << 30))
    for port in range(2000, 2000 + 2 * FLOWS):
        shake_hands(native, port, acknowledged=5)
    assert {1000, talk.client.port, port} <= ports(native)
    assert len(list(native.keys.keys())) == 2 * FLOWS


def test_full_service_flow_table_accepts_new_flow_after_another_closes_or_times_out(native: Edge) -> None:
    talk = TCPS[0]
    native.serve(talk.local)
    for port in range(1000, 1000 + FLOWS):
        shake_hands(native, port)
    assert native.from_world(talk.packet(talk.client, talk.frontend)) is DropReason.CT_CREATE
    native.from_world(talk.packet(talk.client.at(1000), talk.frontend, "R", seq=1))
    shake_hands(native, 1000 + FLOWS)
    assert ports(native) == set(range(1001, 1001 + FLOWS))
    native.idle(8000)
    shake_hands(native, 3000)


def test_snat_port_is_not_reused_until_flow_times_out(native: Edge, talk: Talk) -> None:
    """A SNAT port is not given to another flow until its flow has timed out."""
    native.serve(talk.remote)
    native.connect(talk)
    assert native.from_world(talk.packet(talk.stranger, talk.frontend)) is DropReason.NAT_NO_PORT
    native.idle(8000 if talk.is_tcp else 2)
    assert got(native.from_world(talk.packet(talk.stranger, talk.frontend)), PEER)
    assert (
        talk.read(got(native.from_peer(talk.packet(talk.remote, talk.node, "SA")), ROUTER)).dst == talk.stranger.address
    )


@pytest.mark.parametrize("talk", UDPS, ids=str)
def test_service_snat_and_pod_masquerading_never_use_same_port(native: Edge, talk: Talk) -> None:
    """SNAT of external clients and masquerading of pods never choose the same port."""
    backend = talk.stranger.at(8080)
    native.serve(backend)
    native.here.allow(A, EGRESS)
    native.here.set_ports(*PORTS)
    assert talk.read(got(native.from_world(talk.packet(talk.client, talk.frontend)), ROUTER)).sport == PORTS[0]
    assert native.from_world(talk.packet(talk.client.at(1), talk.frontend)) is DropReason.NAT_NO_PORT
    assert talk.read(got(native.from_pod(talk.packet(talk.local, backend)), ROUTER)).sport == PORTS[1]
    assert native.from_pod(talk.packet(talk.local.at(1), backend)) is DropReason.NAT_NO_PORT
    for taken in (PORTS[1], talk.node_port.port):
        native.here.set_ports(taken, taken)
        assert native.from_world(talk.packet(talk.client.at(1), talk.frontend)) is DropReason.NAT_NO_PORT
        assert native.from_pod(talk.packet(talk.local.at(1), backend)) is DropReason.NAT_NO_PORT


@pytest.mark.parametrize("talk", UDPS, ids=str)
def test_host_packet_reclaims_service_snat_port(native: Edge, talk: Talk) -> None:
    native.serve(talk.remote)
    native.connect(talk)
    with (
        native.here.namespace.inside(),
        socket.socket(socket.AF_INET6 if talk.is_ipv6 else socket.AF_INET, socket.SOCK_DGRAM) as own,
    ):
        own.bind(talk.node)
        own.sendto(b"mine", talk.remote)
        assert got(native.fate(), PEER)
        assert native.is_for_host(framed(talk.packet(talk.remote, talk.node)))
        assert native.from_world(talk.packet(talk.client, talk.frontend)) is DropReason.NAT_NO_PORT


@pytest.mark.parametrize("way", [Way.SNAT, Way.DSR], ids=["SNAT", "DSR"])
def test_connection_counts_toward_backend_load_until_closed(native: Edge, way: Way) -> None:
    talk = TCPS[0]
    native.serve(talk.remote, algorithm=Algorithm.LEAST_LOADED, forwarding=Forwarding[way.name])
    for flags, load in (("S", 1), ("S", 1), ("FA", 0), ("R", 0), ("S", 1)):
        native.from_world(talk.packet(talk.client, talk.frontend, flags))
        assert [(key.address, flows) for key, flows in native.loads.items()] == [(mapped(talk.remote.address), load)]


def test_flow_of_vanished_client_is_evictable_soon_after_backend_fin(native: Edge) -> None:
    talk = TCPS[0]
    native.serve(talk.remote)
    native.connect(talk)
    assert got(native.from_peer(talk.packet(talk.remote, talk.node, "FA")), ROUTER)
    assert native.from_world(talk.packet(talk.stranger, talk.frontend)) is DropReason.NAT_NO_PORT
    native.idle(300)
    assert got(native.from_world(talk.packet(talk.stranger, talk.frontend)), PEER)


@pytest.mark.parametrize("talk", UDPS, ids=str)
def test_service_reverse_nat_takes_precedence_over_masquerade_mapping(native: Edge, talk: Talk) -> None:
    native.here.allow(A, EGRESS)
    native.serve(talk.local)
    outgoing = talk.packet(talk.local, talk.client)
    for _ in range(2):
        assert talk.read(got(native.from_pod(outgoing), ROUTER)).src == talk.node.address
    assert got(native.from_world(talk.packet(talk.client, talk.frontend)), POD)
    for _ in range(2):
        assert talk.read(got(native.from_pod(outgoing), ROUTER)).src == talk.frontend.address
