"""Tests which backend a SYN gets if the entry node has not seen its port's last connection end."""

import pytest

from cilia.abi.enums import DropReason, EndpointFlag, ExternalState, Way
from cilia.contracts.services import Backend, BackendState, Balancing, Forwarding
from laboratory.datapath.edge import PEER, POD, ROUTER, Edge, Fate, got
from laboratory.datapath.rig import A, empty
from laboratory.datapath.talk import TCPS, End, Talk
from laboratory.service_maps import service_view, set_services

pytestmark = pytest.mark.parametrize("talk", TCPS, ids=str)
FIRST, NEXT = 1000, 900_000
"""Initial sequence numbers of two connections."""


def send(edge: Edge, talk: Talk, flags: str, sequence: int) -> Fate:
    return edge.from_world(talk.packet(talk.client, talk.frontend, flags, seq=sequence))


def drain_remote_backend(edge: Edge, talk: Talk, forwarding: Forwarding) -> None:
    rows = {talk.remote.address: Backend(1, BackendState.TERMINATING), talk.local.address: Backend(1)}
    set_services(edge.here.objects, service_view(rows, balancing=Balancing(forwarding=forwarding)))


def test_terminating_dsr_backend_keeps_its_connection_but_not_the_next_from_that_port(edge: Edge, talk: Talk) -> None:
    edge.serve(talk.remote, forwarding=Forwarding.DSR)
    assert got(send(edge, talk, "S", FIRST), PEER)
    drain_remote_backend(edge, talk, Forwarding.DSR)
    before = edge.by_xdp()
    for flags, sequence in (("A", FIRST + 1), ("S", FIRST), ("A", FIRST + 1)):
        assert got(send(edge, talk, flags, sequence), PEER)
    assert edge.by_xdp() > before
    assert got(send(edge, talk, "S", NEXT), POD)
    assert got(send(edge, talk, "A", NEXT + 1), POD)


def test_next_dsr_connection_from_same_port_is_checked_against_source_ranges(native: Edge, talk: Talk) -> None:
    native.serve(talk.remote, forwarding=Forwarding.DSR)
    native.connect(talk)
    native.serve(talk.remote, forwarding=Forwarding.DSR, source_ranges=("192.168.0.0/16", "fd99::/16"))
    assert send(native, talk, "S", NEXT) is DropReason.SOURCE_RANGE


@pytest.mark.parametrize("forwarding", [Forwarding.SNAT, Forwarding.DSR])
def test_backend_that_never_replied_gets_only_retransmitted_syn(
    native: Edge, talk: Talk, forwarding: Forwarding
) -> None:
    native.serve(talk.remote, forwarding=forwarding)
    assert got(send(native, talk, "S", FIRST), PEER)
    drain_remote_backend(native, talk, forwarding)
    assert got(send(native, talk, "S", FIRST), PEER)
    assert got(send(native, talk, "S", NEXT), POD)


def test_syn_replaces_established_snat_connection_only_after_backend_has_closed(native: Edge, talk: Talk) -> None:
    native.serve(talk.remote)
    native.connect(talk)
    drain_remote_backend(native, talk, Forwarding.SNAT)
    assert got(send(native, talk, "S", NEXT), PEER)
    assert got(native.from_peer(talk.packet(talk.remote, talk.node, "FA")), ROUTER)
    assert got(send(native, talk, "S", NEXT), POD)


def test_backend_node_starts_new_flow_for_syn_after_backend_has_closed(native: Edge, talk: Talk) -> None:
    native.serve(talk.local, forwarding=Forwarding.DSR)
    syn, ack = (talk.noted(talk.packet(talk.peer.at(talk.client.port), talk.local, flag), Way.DSR) for flag in "SA")
    for request, reply in ((syn, "SA"), (ack, "FA")):
        assert got(native.from_peer(request), POD)
        assert got(native.from_pod(talk.packet(talk.local, talk.client, reply)), ROUTER)
    assert got(native.from_peer(syn), POD)
    assert [flow.state & ExternalState.ENDED for _, flow in native.flows.items()] == [0]


def establish(edge: Edge, talk: Talk) -> None:
    edge.serve(talk.remote, forwarding=Forwarding.DSR)
    assert got(send(edge, talk, "S", FIRST), PEER)
    assert got(send(edge, talk, "A", FIRST + 1), PEER)


def neighbour_of(end: End) -> End:
    return end._replace(address=end.address + "1")


@pytest.mark.parametrize("strays", [(NEXT, NEXT), (NEXT, 2 * NEXT), (NEXT, FIRST, NEXT)])
@pytest.mark.parametrize("is_local", [True, False])
def test_established_dsr_connection_keeps_its_backend_after_stray_syns(
    native: Edge, talk: Talk, strays: tuple[int, ...], is_local: bool
) -> None:
    establish(native, talk)
    other = talk.local if is_local else neighbour_of(talk.remote)
    rows = {talk.remote.address: Backend(1, BackendState.TERMINATING), other.address: Backend(1)}
    set_services(native.here.objects, service_view(rows, balancing=Balancing(forwarding=Forwarding.DSR)))
    for _ in range(2):
        for sequence in strays:
            send(native, talk, "S", sequence)
        assert talk.read(got(send(native, talk, "A", FIRST + 1), PEER)).dst == talk.remote.address


def test_idle_dsr_connection_outlives_the_flow_of_a_stray_syn(edge: Edge, talk: Talk) -> None:
    establish(edge, talk)
    drain_remote_backend(edge, talk, Forwarding.DSR)
    assert got(send(edge, talk, "S", NEXT), POD)
    empty(edge.flows)
    empty(edge.keys)
    assert got(send(edge, talk, "A", FIRST + 1), PEER)


def test_next_dsr_connection_keeps_its_backend_after_late_segments_of_the_previous(native: Edge, talk: Talk) -> None:
    establish(native, talk)
    drain_remote_backend(native, talk, Forwarding.DSR)
    for flags, sequence in (("S", NEXT), ("R", FIRST + 1), ("A", NEXT + 1), ("A", FIRST + 1), ("A", 2 * NEXT)):
        assert got(send(native, talk, flags, sequence), POD)


def test_dsr_backend_replies_from_the_frontend_after_a_stray_syn_to_its_neighbour(native: Edge, talk: Talk) -> None:
    other, entry = neighbour_of(talk.local), talk.peer.at(talk.client.port)
    native.here.add_pod(A._replace(address=other.address), flags=EndpointFlag.QUEUED)
    native.serve(talk.local, other, forwarding=Forwarding.DSR)
    for backend, request, reply in ((talk.local, "S", "SA"), (talk.local, "A", "A"), (other, "S", "A")):
        assert got(native.from_peer(talk.noted(talk.packet(entry, backend, request), Way.DSR)), POD)
        sent = got(native.from_pod(talk.packet(talk.local, talk.client, reply)), ROUTER)
        assert talk.read(sent).src == talk.frontend.address
