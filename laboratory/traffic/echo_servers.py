"""Test servers for pods and hosts: TCP and UDP echo, and HTTP that returns the server's name."""

import asyncio
import socket
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, closing

from cilia.cli.localcluster.machine import Machine
from cilia.kernel.reach.echo import UdpEcho, echo_tcp


async def serve_http(server: Machine, port: int) -> AbstractAsyncContextManager[None]:
    """Answer every HTTP request to a port with the server's name."""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while await reader.readuntil(b"\r\n\r\n"):
                body = f"{server.name}\n".encode()
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
                await writer.drain()
        except (asyncio.IncompleteReadError, ConnectionError):
            return
        finally:
            writer.close()

    return _serving(await asyncio.start_server(answer, sock=server.listen(port)))


async def serve_tcp(server: Machine, port: int) -> AbstractAsyncContextManager[None]:
    """Send back whatever arrives on a TCP port."""
    return _serving(await echo_tcp(server.listen(port)))


@asynccontextmanager
async def _serving(server: asyncio.Server) -> AsyncIterator[None]:
    """Close a server after the block.

    asyncio sets up an accepted connection in later iterations of the event loop, and leaks it if
    the server has closed by then. The resulting ResourceWarning would fail an unrelated test.
    """
    with closing(server):
        try:
            yield
        finally:
            for listening in server.sockets:
                asyncio.get_running_loop().remove_reader(listening)
            await asyncio.sleep(0)


@asynccontextmanager
async def echoing(
    machines: Iterable[Machine], *, tcp: Sequence[int] = (), udp: Sequence[int] = ()
) -> AsyncIterator[None]:
    """Have each machine send back what comes to its ports during the block."""
    async with AsyncExitStack() as stack:
        for machine in machines:
            stack.callback(machine.close)
            for port in tcp:
                await stack.enter_async_context(await serve_tcp(machine, port))
            for port in udp:
                stack.callback((await serve_udp(machine, port)).close)
        yield


async def serve_udp(server: Machine, port: int) -> UdpEcho:
    """Send back whatever arrives on a UDP port."""
    return UdpEcho(server.listen(port, socket.SOCK_DGRAM))
