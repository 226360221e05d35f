"""The rules and routes of node-to-node encryption. The MTU shows which device a socket uses."""

import socket

import pytest

from cilia.runtime.netlink.rtnetlink import RtNetlink
from laboratory.datapath.wireguard import linked_hosts
from services.agent.features.encryption.routing import node_routing, read_routing, remove_routing, write_routing

OWN, OTHER = ("198.18.0.1", "fd18::1"), ("198.18.0.2", "fd18::2")
CLEAR_MTU, TUNNEL_MTU = 1500, 1440
MTU_OPTIONS = {socket.AF_INET: (socket.IPPROTO_IP, 14), socket.AF_INET6: (socket.IPPROTO_IPV6, 24)}


@pytest.fixture(autouse=True)
def host(tmp_path):
    with linked_hosts("", tmp_path) as (made, _), made.entered():
        made.ip("link add clear type veth peer name secure")
        for name, mtu in (("clear", CLEAR_MTU), ("secure", TUNNEL_MTU)):
            made.ip(f"link set {name} arp off mtu {mtu} up")
        made.ip(f"address add {OWN[0]}/24 dev clear")
        made.ip(f"address add {OWN[1]}/64 dev clear nodad")
        yield made


def routing_to(nodes):
    device = socket.if_nametoindex("secure")
    return node_routing(device, own=OWN, nodes=nodes, port=51871, exempt_ports=[4222], exempt_sources=["198.18.9.9"])


def test_unchanged_wireguard_routes_and_rules_need_no_repair():
    write_routing(routing_to(OTHER))
    with RtNetlink() as netlink:
        assert read_routing(netlink) == routing_to(OTHER)
        remove_routing()
        assert not any(read_routing(netlink))


@pytest.mark.parametrize(("family", "address"), list(zip(MTU_OPTIONS, OTHER, strict=True)))
def test_connected_socket_switches_to_wireguard_route_of_new_node(family, address):
    with socket.socket(family, socket.SOCK_DGRAM) as opened:
        opened.connect((address, 9))
        for nodes, mtu in (((), CLEAR_MTU), (OTHER, TUNNEL_MTU), ((), CLEAR_MTU)):
            write_routing(routing_to(nodes))
            opened.send(b"x")
            assert opened.getsockopt(*MTU_OPTIONS[family]) == mtu
