"""Tests the BPF part of DNS over TCP: redirection to the DNS proxy, and the proxy's own
requests.
"""

import time

import pytest
from dns.message import make_query
from scapy.layers.inet import TCP
from scapy.layers.l2 import Ether

from cilia.abi import maps
from cilia.abi.enums import DnsOutcome
from cilia.abi.structs import DnsProxy, DnsRequest
from cilia.kernel.datapath.programs import skb_context
from laboratory.datapath.packets import tcp
from laboratory.datapath.rig import TC_ACT_SHOT, mapped
from laboratory.dns.scene import ALLOW, dns_rule, plain, record, response, to_fqdns, wire

MAC, LINK = bytes.fromhex("02dd00000001"), "uplink"


@pytest.fixture
def proxied(scene):
    with scene.node.objects.map(maps.DNS_PROXY) as proxy:
        proxy.update(0, DnsProxy(scene.node.devices[LINK], MAC))
        yield scene
        proxy.update(0, DnsProxy(0, bytes(6)))


def inspect(scene, message, *, is_answer=False, port=40000):
    ends = mapped(scene.client.address), mapped(scene.server.address)
    request = DnsRequest(*ends, time.monotonic_ns(), 0, port, 53, is_answer, False)
    return scene.node.objects.program("inspect_dns").test_run(request.pack() + wire(message)).retval


def test_dns_over_tcp_is_redirected_to_proxy_for_fqdn_policy_enforcement(proxied):
    client, server, query = proxied.client, proxied.server, make_query("a.test", "A")
    proxied.enforce(dns_rule("a.test"), to_fqdns("a.test"))
    assert [proxied.run(tcp(client, server, 40000, 53, flags), client)[:6] for flags in "SAA"] == [MAC] * 3
    assert proxied.node.run("from_pod", tcp(server, client, 53, 40000), LINK).packet[:6] == client.mac
    assert proxied.run(tcp(server, client, 53, 40000), server) is None
    assert inspect(proxied, query) == DnsOutcome.QUERY
    assert inspect(proxied, query, port=40001) == DnsOutcome.UNSOLICITED
    assert inspect(proxied, make_query("b.test", "A")) == DnsOutcome.DENIED
    assert inspect(proxied, response(query, record("a.test", proxied.address(1))), is_answer=True) == DnsOutcome.ANSWER
    assert proxied.connects(1)


def test_pod_cannot_inject_packets_into_dns_proxy_upstream_connection(proxied):
    client, server, node = proxied.client, proxied.server, proxied.node
    proxied.enforce(dns_rule("a.test"))
    passed = node.run("from_pod", tcp(client._replace(mac=MAC), server, 2000, 53), LINK)
    context = skb_context(ifindex=node.devices[client.device], mark=int.from_bytes(passed.context[8:12], "little"))
    with node.namespace.inside():
        left = node.objects.program("from_pod").test_run(passed.packet, context)
    assert (left.retval != TC_ACT_SHOT, left.packet[:6] != MAC, left.context[8:12]) == (True, True, bytes(4))
    assert proxied.run(tcp(server, client, 53, 2000), server)[:6] == MAC
    assert [proxied.run(tcp(client, server, 2000, 53, flags), client) for flags in "AS"] == [None, None]


def is_reset(scene, port):
    frame = Ether(scene.run(tcp(scene.client, scene.server, port, 53, "A"), scene.client))
    return bool(frame[TCP].flags.R) and frame.payload.dst == scene.client.address


def test_tcp_connection_predating_dns_rule_is_reset(proxied):
    proxied.enforce(plain(ALLOW))
    assert proxied.connects(proxied.server, 53, sport=40000)
    proxied.enforce(dns_rule("a.test"))
    assert [is_reset(proxied, port) for port in (40000, 40000, 40001)] == [True] * 3
    assert proxied.run(tcp(proxied.client, proxied.server, 40000, 53), proxied.client)[:6] == MAC


def test_dns_tcp_connection_survives_rule_removal_and_resets_on_proxy_stop(proxied):
    proxied.enforce(dns_rule("a.test"))
    assert proxied.connects(proxied.server, 53, sport=40000)
    proxied.enforce(plain(ALLOW))
    assert (is_reset(proxied, 40000), inspect(proxied, make_query("b.test", "A"))) == (False, DnsOutcome.QUERY)
    with proxied.node.objects.map(maps.DNS_PROXY) as proxy:
        proxy.update(0, DnsProxy(0, bytes(6)))
    assert is_reset(proxied, 40000)


def test_dns_over_tcp_without_proxy_needs_l4_allow_rule(scene):
    scene.enforce(dns_rule("a.test"))
    with scene.counting(DnsOutcome.NO_PROXY):
        assert not scene.connects(scene.server, 53)
    scene.enforce(dns_rule("a.test"), plain(ALLOW, 6, 53))
    assert scene.connects(scene.server, 53)
