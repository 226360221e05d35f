"""Tests that a failed connection probe reports its reason and its source port."""

import asyncio
import errno
import socket

from cilia.kernel.reach.attempts import try_tcp, try_tcp_request, try_udp
from cilia.kernel.reach.echo import UdpEcho, echo_tcp
from cilia.kernel.reach.sockets import listen

HERE = "127.0.0.1"


class Here:
    def open_socket(self, kind: socket.SocketKind, protocol: int = 0, *, to: str = "") -> socket.socket:
        opened = socket.socket(socket.AF_INET6 if ":" in to else socket.AF_INET, kind, protocol)
        opened.setblocking(False)
        return opened


async def test_failed_connectivity_probe_reports_reason_and_source_port() -> None:
    with listen(Here(), 0, socket.SOCK_DGRAM) as silent:
        outcome = await try_udp(Here(), HERE, silent.getsockname()[1], seconds=0.05)
        assert (outcome.reached, outcome.reason) == (False, "no answer within 0.05 s")
        assert silent.recvfrom(100)[1][1] == outcome.source_port
        refused = await try_tcp(Here(), HERE, silent.getsockname()[1], seconds=10)
        assert (refused.reached, refused.reason) == (False, "Connection refused")


class WithoutIpv6(Here):
    def open_socket(self, kind: socket.SocketKind, protocol: int = 0, *, to: str = "") -> socket.socket:
        if ":" in to:
            raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
        return super().open_socket(kind, protocol)


async def test_echo_servers_work_on_kernel_without_ipv6() -> None:
    datagrams = listen(WithoutIpv6(), 0, socket.SOCK_DGRAM)
    udp = UdpEcho(datagrams)
    async with await echo_tcp(listen(WithoutIpv6(), 0)) as tcp:
        assert (await try_tcp(Here(), HERE, tcp.sockets[0].getsockname()[1], seconds=10, size=20_000)).reached
        assert (await try_udp(Here(), HERE, datagrams.getsockname()[1], seconds=10)).reached
    udp.close()


async def test_tcp_handshake_without_reply_fails_connectivity_probe() -> None:
    with listen(Here(), 0) as silent:
        outcome = await try_tcp_request(Here(), HERE, silent.getsockname()[1], seconds=0.05)
    assert (outcome.reached, outcome.reason) == (False, "no answer within 0.05 s")


async def test_an_echo_server_with_a_time_limit_ends_idle_connections() -> None:
    async with await echo_tcp(listen(Here(), 0), seconds=0.01) as server:
        reader, writer = await asyncio.open_connection(HERE, server.sockets[0].getsockname()[1])
        assert await reader.read() == b""
        writer.close()
