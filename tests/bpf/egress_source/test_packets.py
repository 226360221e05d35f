"""Tests which packets use an egress gateway, and which of a gateway's packets reach a pod."""

import pytest
from dns.message import make_query
from scapy.layers.inet import UDP, fragment
from scapy.layers.inet6 import IPv6ExtHdrFragment, fragment6
from scapy.layers.l2 import Ether

from cilia.abi import maps
from cilia.abi.enums import DropReason, EgressFrame, MoveState, NextHopKind
from cilia.abi.structs import DnsProxy
from laboratory.datapath import rig
from laboratory.datapath.packets import echo, error, sent, tcp, udp
from laboratory.dns.scene import ALLOW, DENY, dns_rule, plain, record, response, to_fqdns, wire
from tests.bpf.dns.test_listeners import LINK, MAC, Envoy, rule
from tests.bpf.dns.test_listeners import envoy as envoy
from tests.bpf.egress_source.site import ADDRESSES, MTU, header, policy
from tests.bpf.internal.scene import Scene as ServiceScene

DATA = header(EgressFrame.DATA)


@pytest.fixture
async def selected(site):
    await site.apply(policy("one", "two"))
    return site


def test_flow_uses_gateway_in_both_directions_also_after_reevaluation(selected):
    site = selected
    assert (site.way(), site.is_delivered("SA"), site.way("A"), site.is_delivered()) == ("one", True) * 2
    site.node.renew(site.client.address)
    assert (site.is_delivered(), site.way("A")) == (True, "one")
    site.node.renew(site.client.address)
    assert (site.way("A"), site.is_delivered(), site.way("R")) == ("one", True, "one")


def test_events_name_gateway_and_address(selected):
    for flags in ("S", "FA", "R"):
        selected.way(flags)
        (event,) = (each for each in selected.node.events() if each.next_hop == NextHopKind.EGRESS)
        assert selected.agent.gateway_of(event.egress_cookie, event.family) == ("one", ADDRESSES[event.family])


def test_reply_needs_allowed_flow_and_gateway_of_its_group(selected, scene):
    site, frame = selected, tcp(scene.server, scene.client, 80, 40000, "A")
    assert site.reply(frame) == DropReason.CT_INVALID
    assert site.way() == "one"
    assert site.reply(frame, "other") == DropReason.UNKNOWN_SENDER
    assert site.reply(frame, kind=EgressFrame.DATA) == DropReason.NO_EGRESS_IP
    assert site.reply(tcp(scene.server, scene.client, 80, 40000, "S")) == DropReason.CT_INVALID
    assert scene.run(frame, scene.server) is None
    assert site.is_delivered(gateway="two")
    scene.enforce(plain(DENY))
    assert site.reply(frame) == site.way("A") == DropReason.DENIED_BY_RULE
    scene.enforce(plain(ALLOW))
    assert site.way("A") == "one"


def test_cluster_traffic_and_replies_to_outside_clients_use_no_gateway(selected, scene):
    four = rig.B.address, "10.2.0.99", rig.NODE, rig.OTHER_NODE, "169.254.20.10"
    for address in (rig.B6.address, "fd00:2::99", rig.NODE6, rig.OTHER_NODE6) if scene.is_ipv6 else four:
        assert selected.way(to=rig.Pod(address, 0)) == "direct"
    assert scene.run(tcp(scene.server, scene.client, 80, 40000, "S"), scene.server)
    selected.node.renew(scene.client.address)
    assert selected.way("SA") == "direct"


async def test_older_flow_keeps_its_way_until_its_ports_are_reused(site):
    assert site.way() == "direct"
    await site.apply(policy("one"))
    site.node.renew(site.client.address)
    assert [site.way(flags) for flags in "ASA"] == ["direct", "one", "one"]
    await site.apply(policy("one", excluded=(site.server.address,)))
    site.node.renew(site.client.address)
    assert [site.way(flags) for flags in "ASA"] == ["one", "direct", "direct"]


async def test_older_udp_flow_keeps_its_way_only_if_it_has_had_a_reply(site, scene):
    datagrams = [udp(scene.client, scene.server, port, 514) for port in (1, 2)]
    assert [*map(site.way_of, datagrams)] == ["direct"] * 2
    assert scene.run(udp(scene.server, scene.client, 514, 1), scene.server)
    await site.apply(policy("one"))
    assert [*map(site.way_of, datagrams)] == ["direct", "one"]


def test_connection_without_conntrack_entry_uses_gateway(selected):
    assert (selected.way("A"), selected.is_delivered()) == ("one", True)


async def test_ipv6_default_route_does_not_match_ipv4(site):
    await site.apply(policy("one", destinations=("::/0",)))
    assert site.way() == ("one" if site.family == 6 else "direct")


async def test_service_with_outside_backend_uses_gateway_and_fails_over(site, scene):
    await site.apply(policy("one", "two", announce="l2"))
    service = ServiceScene(site.node, scene.is_ipv6)
    service.serve(scene.server)
    for forth, back in (("S", "SA"), ("A", "A"), ("A", "A")):
        assert service.send(service.forth(service.vip, forth)) == DATA + service.forth(scene.server, forth)[12:]
        assert site.reply(service.back(scene.server, back)) == service.back(service.vip, back)[14:]
    await site.fail("one")
    assert site.way("A", to=service.vip) == "two"


def test_ping_and_icmp_errors_use_gateway(selected, scene):
    client, server, kind = scene.client, scene.server, 1 if scene.is_ipv6 else 3
    for frame in (
        echo(client, server),
        udp(client, server),
        error(client, server, udp(server, client, 53, 40000), kind),
    ):
        assert scene.run(frame, client) == DATA + frame[12:]
    for frame in (echo(server, client, 0), error(server, client, udp(client, server), kind)):
        assert selected.reply(frame) == frame[14:]


def test_fragments_use_gateway_and_oversized_packet_gets_error(selected, scene):
    def cut(source, destination):
        layer = UDP(sport=7, dport=7)
        whole = Ether(
            sent(source, destination, IPv6ExtHdrFragment(id=5) / layer if scene.is_ipv6 else layer, bytes(2000))
        )
        return [*map(bytes, (fragment6 if scene.is_ipv6 else fragment)(whole, 1280))]

    forth, back = cut(scene.client, scene.server), cut(scene.server, scene.client)
    assert [scene.run(each, scene.client)[:12] for each in forth] == [DATA] * 2
    assert [*map(selected.reply, back)] == [each[14:] for each in back]
    large = sent(
        scene.client, scene.server, UDP(sport=7, dport=7), bytes(MTU), **{} if scene.is_ipv6 else {"flags": "DF"}
    )
    answer = Ether(scene.run(large, scene.client))
    assert (answer.mtu if scene.is_ipv6 else answer.nexthopmtu) == MTU


def test_name_that_was_resolved_through_gateway_allows_flow(selected, scene):
    scene.enforce(dns_rule("a.test"), to_fqdns("a.test", port=80))
    query, partner = make_query("a.test", "A"), rig.Pod(scene.address(1), rig.WORLD)
    assert selected.way(to=partner) == DropReason.POLICY_DENIED
    assert selected.way_of(sent(scene.client, scene.server, UDP(sport=999, dport=53), wire(query))) == "one"
    answer = wire(response(query, record("a.test", partner.address)))
    assert selected.reply(sent(scene.server, scene.client, UDP(sport=53, dport=999), answer)).endswith(answer)
    assert selected.way(to=partner) == "one"
    assert not scene.may_ask("b.test")


def test_dns_proxy_connects_through_gateway(selected, scene):
    scene.enforce(dns_rule("a.test"))
    with scene.node.objects.map(maps.DNS_PROXY) as proxy:
        proxy.update(0, DnsProxy(scene.node.devices[LINK], MAC))
        accepted = scene.run(tcp(scene.client, scene.server, 40000, 53), scene.client)
        upstream = [Envoy(scene).send(tcp(scene.client, scene.server, 2000, 53, flags))[:12] for flags in "SSA"]
        proxy.update(0, DnsProxy(0, bytes(6)))
    assert (accepted[:6], upstream) == (MAC, [DATA] * 3)


def test_envoy_connects_through_gateway_and_no_reset_bypasses_it(selected, scene, envoy):
    client, server = scene.client, scene.server
    assert selected.way(port=3000) == "one"
    scene.enforce(envoy.entries(rule("/a")))
    assert [selected.way(flags, 3000) for flags in "AR"] == ["reset", "one"]
    assert envoy.accept(client, server) == ["/a"]
    assert [envoy.send(tcp(client, server, 2000, 80, flags))[:12] for flags in "SSAR"] == [DATA] * 4
    assert envoy.send(tcp(client, server, 2001, 80, "R")) is None
    scene.enforce(plain(ALLOW))
    assert envoy.fate(client, server) == "dropped"
    envoy.answer_move(MoveState.REFUSED)
    assert [selected.way(flags) for flags in "AR"] == ["reset", DropReason.PROXY_RESET]
