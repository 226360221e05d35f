"""Tests the connection probes and the small test servers, over loopback."""

import asyncio
import gc
import socket
import warnings

import pytest

from cilia.cli.localcluster.machine import Machine
from cilia.cli.localcluster.traffic import http_get
from laboratory.programs.servers import free_port
from laboratory.traffic.attempts import reaches_tcp, reaches_udp
from laboratory.traffic.echo_servers import echoing, serve_http, serve_tcp

HERE = ("127.0.0.1", "::1")


class Loopback(Machine):
    """This machine, without a namespace of its own."""

    def open_socket(self, kind: socket.SocketKind, protocol: int = 0, *, to: str = "") -> socket.socket:
        opened = socket.socket(socket.AF_INET6 if ":" in to else socket.AF_INET, kind, protocol)
        opened.setblocking(False)
        return opened


def machine(name: str) -> Machine:
    return Loopback(name=name, ipv4=HERE[0], ipv6=HERE[1], network="")


async def test_connection_probes_reach_only_listening_ports_over_ipv4_and_ipv6() -> None:
    client, server, tcp, udp = machine("client"), machine("server"), free_port(), free_port()
    async with echoing([server], tcp=(tcp,), udp=(udp,)):
        for address in HERE:
            assert await reaches_tcp(client, address, tcp, seconds=10)
            assert await reaches_udp(client, address, udp, size=9000, seconds=10)
            assert not await reaches_tcp(client, address, udp, seconds=10)
    for address in HERE:
        assert not await reaches_tcp(client, address, tcp, seconds=10)
    assert server.sockets == []


async def test_probe_target_server_replies_with_its_name() -> None:
    client, server, port = machine("client"), machine("shop/web"), free_port()
    async with await serve_http(server, port):
        assert await http_get(client, HERE[0], port, seconds=10) == "shop/web"
    server.close()
    assert await http_get(client, HERE[0], port, seconds=10) is None


@pytest.mark.parametrize("iterations", range(6))
def test_server_leaks_no_connection_that_arrives_while_it_closes(iterations: int) -> None:
    async def connect_and_close() -> None:
        server, port = machine("server"), free_port()
        async with await serve_tcp(server, port):
            client.connect((HERE[0], port))
            for _ in range(iterations):
                await asyncio.sleep(0)

    with socket.socket() as client, warnings.catch_warnings(record=True, action="always") as leaks:
        asyncio.run(connect_and_close())
        gc.collect()
    assert not [str(each.message) for each in leaks]


def test_single_stack_test_host_has_one_ip_address() -> None:
    assert machine("both").addresses == HERE
    assert Machine(name="one", ipv4="192.0.2.1", network="").addresses == ("192.0.2.1",)
