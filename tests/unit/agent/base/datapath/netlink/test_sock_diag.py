"""Tests listing the peer addresses of connected sockets with sock_diag."""

from socket import AF_INET, SOCK_DGRAM, create_connection, create_server, socket

from laboratory.datapath.namespace import Namespace
from services.agent.base.address import parse_packed
from services.agent.base.datapath.netlink.sock_diag import socket_peers
from tests.unit.agent.base.datapath.netlink.iproute import ip


def test_sock_diag_lists_peer_addresses_in_bpf_map_format(namespace: Namespace) -> None:
    ip("link set lo up")
    over_tcp, over_udp = "127.77.1.2", "127.77.3.4"
    with create_server((over_tcp, 0)) as server, socket(AF_INET, SOCK_DGRAM) as datagrams:
        assert parse_packed(over_udp) not in socket_peers()
        datagrams.connect((over_udp, 9))
        with create_connection(server.getsockname()):
            assert {parse_packed(over_tcp), parse_packed(over_udp)} <= socket_peers()
