"""An ICMP error quotes the packet that caused it, so it must not reveal a decrypted packet."""

import socket
import subprocess
from contextlib import suppress
from ipaddress import ip_address

import pytest

from cilia.cli.localcluster.namespaces import set_sysctls
from laboratory.faults.firewalls import USUAL, set_firewall
from laboratory.pool import in_both_modes
from laboratory.traffic.capture import MARKER
from laboratory.wait import block_until
from tests.cluster.encryption import CLUSTER_CONFIG
from tests.cluster.encryption.nodes import set_underlay_mtu, show, wait_for_devices
from tests.cluster.encryption.traffic import PORT, lossless_traffic, no_clear_text, pods_on

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
CLUSTER_CONFIGS = in_both_modes(CLUSTER_CONFIG)
ALTERS_CLUSTER = True

CLOSED_PORT = 9
RULE = """
table ip errors {
    chain test { type filter hook %s priority -450; iifname "cilia_wg*" %s; }
    chain output { type filter hook output priority 0; icmp type { destination-unreachable, time-exceeded } counter; }
}
"""


def send(client, address, port, *, source="", hops=64):
    with client.open_socket(socket.SOCK_DGRAM, to=address) as opened, suppress(OSError):
        opened.bind((source, 0))
        option = (
            (socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS) if ":" in address else (socket.IPPROTO_IP, socket.IP_TTL)
        )
        opened.setsockopt(*option, hops)
        opened.sendto(MARKER * 100, (address, port))


def has_sent_an_error(namespace):
    return b"counter packets 0 " not in subprocess.check_output(
        ["ip", "netns", "exec", namespace, "nft", "list table ip errors"]
    )


@pytest.mark.parametrize(
    ("hook", "rule"),
    [("input", "udp dport 8472 reject"), ("prerouting", "ip frag-off & 0x1fff != 0 drop")],
    ids=["a firewall rejects it", "a fragment is lost"],
)
def test_error_about_a_decrypted_vxlan_packet_does_not_leave_in_clear(encrypted, hook, rule):
    set_underlay_mtu(encrypted, 1400)  # VXLAN is then fragmented inside WireGuard
    wait_for_devices(encrypted, 1278)
    (client, server), namespace = pods_on(encrypted, "node1", "node2"), encrypted.layout.namespace("node2")
    set_sysctls(namespace, {"ipv4/ipfrag_time": "1"})
    with no_clear_text(encrypted):
        set_firewall(namespace, USUAL + RULE % (hook, rule))
        block_until(lambda: send(client, server.addresses[1], PORT) or has_sent_an_error(namespace))
        set_firewall(namespace, USUAL)


def test_error_about_a_hosts_packet_to_the_pod_network_does_not_leave_in_clear(encrypted):
    host, (client, server) = encrypted.host("node1"), pods_on(encrypted, "node1", "node2")
    (device,) = show(encrypted.host("node2"), "addr", "show", "cilia_host")
    gateways = [each["local"] for each in device["addr_info"] if each["scope"] == "global"]
    set_sysctls(encrypted.layout.namespace("node2"), {"ipv4/icmp_ratelimit": "0", "ipv6/icmp/ratelimit": "0"})
    unused = [str(ip_address(each) + 20) for each in server.addresses]
    with no_clear_text(encrypted), lossless_traffic(encrypted, client, server):
        for address in (*server.addresses, *gateways, *unused):
            for source in ("", host.addresses[":" in address]):
                for hops in (1, 2, 64):
                    send(host, address, CLOSED_PORT, source=source, hops=hops)
