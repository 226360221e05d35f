"""Tests, byte by byte, how a node forwards external Service traffic to a backend on
another node.
"""

import struct

import pytest
from scapy.layers.inet import IP, TCP, fragment
from scapy.utils import checksum

from cilia.abi.enums import DropReason, Way
from cilia.contracts.services import Algorithm, Backend, Balancing, Forwarding
from laboratory.datapath.edge import (
    OWN_MAC,
    PEER,
    POD,
    ROUTER,
    ROUTER_MAC,
    TICKS,
    Edge,
    got,
)
from laboratory.datapath.rig import (
    mapped,
)
from laboratory.datapath.talk import TCPS, UDPS, Talk
from laboratory.service_maps import HERE, service_view, set_services


@pytest.mark.parametrize("way", [Way.SNAT, Way.DSR], ids=["SNAT", "DSR"])
def test_tc_and_xdp_add_client_address_ip_option_until_connection_is_established(
    edge: Edge, talk: Talk, way: Way
) -> None:
    edge.serve(talk.remote, forwarding=Forwarding[way.name])
    assert edge.from_world(talk.packet(talk.client, talk.frontend)) == (PEER, talk.relayed(way))
    if way is Way.SNAT:
        assert edge.from_peer(talk.packet(talk.remote, talk.node, "SA")) == (
            ROUTER,
            talk.packet(talk.frontend, talk.client, "SA", 63),
        )
    later, before = talk.packet(talk.client, talk.frontend, "A"), edge.by_xdp()
    assert edge.from_world(later) == (PEER, talk.relayed(way, "A"))
    edge.here.note_change()
    for by_xdp in (1, 2):
        assert edge.from_world(later) == (PEER, talk.relayed(way, "A", has_note=not talk.is_tcp))
        assert edge.by_xdp() - before == by_xdp
    edge.idle(8000)
    assert edge.from_world(later) == (PEER, talk.relayed(way, "A"))


def test_a_backend_of_another_cluster_gets_snat_in_place_of_dsr(edge: Edge, talk: Talk) -> None:
    rows = {talk.remote.address: Backend(1, node="b/node1", cluster="b")}
    set_services(edge.here.objects, service_view(rows, balancing=Balancing(forwarding=Forwarding.DSR)))
    assert edge.from_world(talk.packet(talk.client, talk.frontend)) == (PEER, talk.relayed(Way.SNAT))
    answer = talk.packet(talk.frontend, talk.client, "SA", 63)
    assert edge.from_peer(talk.packet(talk.remote, talk.node, "SA")) == (ROUTER, answer)


def test_external_backend_gets_snat_without_client_address_ip_option(edge: Edge, talk: Talk) -> None:
    backend, before = talk.stranger.at(8080), edge.by_xdp()
    edge.serve(backend, forwarding=Forwarding.DSR)
    for asks, answers in (("S", "SA"), ("A", "A")):
        assert edge.from_world(talk.packet(talk.client, talk.frontend, asks)) == (
            ROUTER,
            talk.packet(talk.node, backend, asks, 63),
        )
        assert edge.from_world(talk.packet(backend, talk.node, answers)) == (
            ROUTER,
            talk.packet(talk.frontend, talk.client, answers, 63),
        )
    assert edge.by_xdp() - before == 2


@pytest.mark.parametrize("talk", TCPS, ids=str)
def test_reused_client_tcp_port_gets_same_snat_port(edge: Edge, talk: Talk) -> None:
    def relayed(port: int) -> bytes:
        edge.renew()
        edge.here.set_ports(5000, 5007)
        edge.serve(talk.remote)
        return got(edge.from_world(talk.packet(talk.client.at(port), talk.frontend)), PEER)

    first, again = ([relayed(40000 + n) for n in range(8)] for _ in range(2))
    assert first == again
    assert len(set(first)) == 8


def test_external_service_flow_keeps_backend_until_backend_is_removed(edge: Edge, talk: Talk) -> None:
    edge.serve(talk.remote)
    edge.connect(talk)
    later = talk.packet(talk.client, talk.frontend, "A")
    edge.serve(talk.local, talk.remote, algorithm=Algorithm.MAGLEV, forwarding=Forwarding.DSR)
    edge.here.note_change()
    assert edge.from_world(later) == (PEER, talk.relayed(Way.SNAT, "A", has_note=not talk.is_tcp))
    edge.serve(talk.local)
    if talk.is_tcp:
        assert edge.from_world(later) is DropReason.NO_BACKEND
        assert talk.read(got(edge.fate(), ROUTER))[TCP].flags == "R"
    else:
        assert got(edge.from_world(later), POD)


@pytest.mark.parametrize("way", [Way.SNAT, Way.DSR], ids=["SNAT", "DSR"])
def test_packet_too_big_for_load_balancer_ip_option_gets_icmp_error_with_mtu(edge: Edge, talk: Talk, way: Way) -> None:
    """A datagram, or a SYN with data, that has no space for the LB option gets an ICMP error."""
    edge.serve(talk.remote, forwarding=Forwarding[way.name])
    fits = edge.mtu - talk.note_bytes
    assert edge.from_world(talk.packet(talk.client, talk.frontend, size=fits)) == (PEER, talk.relayed(way, size=fits))
    long = talk.packet(talk.client, talk.frontend, size=fits + 1)
    assert edge.from_world(long) is DropReason.TOO_BIG
    error = got(edge.fate(), ROUTER)
    assert talk.read(error).src == talk.frontend.address
    assert error[talk.ip_bytes + 4 :].startswith(fits.to_bytes(4, "big") + long[:48])


@pytest.mark.parametrize("way", [Way.SNAT, Way.DSR], ids=["SNAT", "DSR"])
def test_oversized_non_df_packet_is_fragmented_with_load_balancer_ip_option_in_each(native: Edge, way: Way) -> None:
    """An oversized packet without DF is fragmented, with the LB option in each fragment."""
    talk = UDPS[0]
    native.serve(talk.remote, forwarding=Forwarding[way.name])
    long = IP(talk.packet(talk.client, talk.frontend, size=1500))
    long.flags, long.chksum = 0, None
    parts, whole = [got(native.from_world(bytes(long)), PEER), got(native.fate(), PEER)], talk.relayed(way, size=1500)
    assert [(part[12:36], checksum(part[:36])) for part in parts] == 2 * [(whole[12:36], 0)]
    assert b"".join(part[36:] for part in parts) == whole[36:]


@pytest.mark.parametrize("last_bytes", [1464, 1465, 1479, 1480])
def test_fragment_too_big_for_load_balancer_ip_option_is_split(native: Edge, last_bytes: int) -> None:
    talk, size = UDPS[0], 20 + 1480 + last_bytes
    native.serve(talk.remote)
    long = IP(talk.packet(talk.client, talk.frontend, size=size))
    long.flags, long.chksum = 0, None
    parts = []
    for sent in fragment(long, 1480):
        parts.append(got(native.from_world(bytes(sent)), PEER))
        if len(sent) + 16 > 1500:
            parts.append(got(native.fate(), PEER))
    whole = talk.relayed(Way.SNAT, size=size)
    assert {(part[12:36], checksum(part[:36]), IP(part).len - len(part)) for part in parts} == {(whole[12:36], 0, 0)}
    assert [8 * IP(part).frag for part in parts] == [0, 1464, 1480, 2944][: len(parts)]
    assert [bool(IP(part).flags.MF) for part in parts] == [True] * (len(parts) - 1) + [False]
    assert b"".join(part[36:] for part in parts) == whole[36:]


@pytest.mark.parametrize("talk", UDPS, ids=str)
def test_fragments_to_and_from_remote_backend_are_translated(edge: Edge, talk: Talk) -> None:
    edge.serve(talk.remote)
    relayed = [talk.noted(each, Way.SNAT) for each in talk.fragments(talk.node, talk.remote, 63)]
    assert [got(edge.from_world(each), PEER) for each in talk.fragments(talk.client, talk.frontend)] == relayed
    assert [got(edge.from_peer(each), ROUTER) for each in talk.fragments(talk.remote, talk.node)] == talk.fragments(
        talk.frontend, talk.client, 63
    )


@pytest.mark.parametrize("way", [Way.SNAT, Way.DSR], ids=["SNAT", "DSR"])
def test_packet_embedded_in_icmp_error_is_reverse_translated_for_remote_backend(
    edge: Edge, talk: Talk, way: Way
) -> None:
    """The packet quoted in an ICMP error is translated back to the form in which it was sent."""
    edge.serve(talk.remote, forwarding=Forwarding[way.name])
    edge.connect(talk)
    sent = talk.packet(talk.remote, talk.node if way is Way.SNAT else talk.client)
    for quoted in (8, 60):
        assert edge.from_world(talk.error(talk.packet(talk.frontend, talk.client), quoted=quoted)) == (
            PEER,
            talk.error(sent, 63, quoted),
        )
    if way is Way.SNAT:
        assert edge.from_peer(talk.error(talk.packet(talk.node, talk.remote))) == (
            ROUTER,
            talk.error(talk.packet(talk.client, talk.frontend), 63),
        )


@pytest.mark.parametrize("talk", TCPS, ids=str)
def test_dsr_accepts_midstream_connection_from_another_ingress_node(native: Edge, talk: Talk) -> None:
    native.serve(talk.remote, forwarding=Forwarding.DSR)
    assert native.from_world(talk.packet(talk.client, talk.frontend, "A")) == (PEER, talk.relayed(Way.DSR, "A"))


@pytest.mark.parametrize("talk", TCPS, ids=str)
def test_local_policy_relays_midstream_connection_only_to_a_leaving_backend(native: Edge, talk: Talk) -> None:
    def send(flags, *, is_leaving=True, **balancing):
        leaving = Backend(1, node="other", is_leaving=is_leaving)
        backends = {talk.local.address: Backend(1, node=HERE.node), talk.remote.address: leaving}
        set_services(native.here.objects, service_view(backends, balancing=Balancing(external_local=True, **balancing)))
        return native.from_world(talk.packet(talk.client, talk.frontend, flags))

    assert send("A", source_ranges=("192.0.2.255/32",)) is DropReason.SOURCE_RANGE
    assert send("A", is_leaving=False) is DropReason.CT_MIDWAY
    assert got(native.fate(), ROUTER)
    assert send("A") == (PEER, talk.relayed(Way.DSR, "A"))
    assert got(native.from_world(talk.packet(talk.client.at(4321), talk.frontend)), POD)


@pytest.mark.parametrize("talk", UDPS, ids=str)
def test_packet_to_remote_backend_with_expired_ttl_is_dropped(native: Edge, talk: Talk) -> None:
    native.serve(talk.remote)
    native.connect(talk)
    assert native.from_world(talk.packet(talk.client, talk.frontend, hops=1)) is DropReason.TTL_EXCEEDED


def test_zero_udp_checksum_stays_zero_when_forwarded_to_remote_backend(native: Edge) -> None:
    talk = UDPS[0]
    native.serve(talk.remote)
    for _ in ("TC", "XDP"):
        assert native.from_world(talk.packet(talk.client, talk.frontend, chksum=0)) == (
            PEER,
            talk.relayed(Way.SNAT, chksum=0),
        )


def test_xdp_defers_partial_checksum_and_stale_next_hop_to_tc(native: Edge, talk: Talk) -> None:
    native.serve(talk.remote)
    native.connect(talk)
    pseudo = (
        mapped(talk.client.address)
        + mapped(talk.frontend.address)
        + struct.pack("!HH", talk.protocol, 100 - talk.ip_bytes)
    )
    before = native.by_xdp()
    assert got(native.from_world(talk.packet(talk.client, talk.frontend, "A", chksum=checksum(pseudo) ^ 0xFFFF)), PEER)
    ((number, flow),) = native.flows.items()
    old = flow.to_backend._replace(checked=(flow.to_backend.checked - TICKS) % (1 << 32), macs=ROUTER_MAC + OWN_MAC)
    native.flows.update(number, flow._replace(to_backend=old))
    for by_xdp in (0, 1):
        assert got(native.from_world(talk.packet(talk.client, talk.frontend, "A")), PEER)
        assert native.by_xdp() - before == by_xdp


@pytest.mark.parametrize("talk", TCPS, ids=str)
@pytest.mark.parametrize("way", [Way.SNAT, Way.DSR], ids=["SNAT", "DSR"])
def test_client_address_ip_option_is_sent_again_if_its_packet_is_dropped(native: Edge, talk: Talk, way: Way) -> None:
    native.serve(talk.remote, forwarding=Forwarding[way.name])
    native.connect(talk)
    native.idle(8000)
    assert native.from_world(talk.packet(talk.client, talk.frontend, "A", hops=1)) is DropReason.TTL_EXCEEDED
    assert native.events[-1].frontend_port == talk.frontend.port
    assert native.from_world(talk.packet(talk.client, talk.frontend, "A", size=1500)) is DropReason.TOO_BIG
    assert got(native.fate(), ROUTER)
    assert native.from_world(talk.packet(talk.client, talk.frontend, "A")) == (PEER, talk.relayed(way, "A"))
