"""Tests that a cancelled client leaves no connection to NATS behind."""

import asyncio
import socket

import pytest

from cilia.bus.config import BusConfig
from cilia.bus.connection import connect_bus


@pytest.mark.parametrize("pongs", [0, 1], ids=["connecting", "closing"])
async def test_bus_closes_its_socket_if_cancelled_while_it_waits_for_the_server(pongs):
    async def use(port):
        async with connect_bus(
            BusConfig(urls=(f"nats://127.0.0.1:{port}",), ping_seconds=60), cluster="test", name="cli"
        ):
            pass

    loop = asyncio.get_running_loop()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        client = asyncio.create_task(use(listener.getsockname()[1]))
        server, _ = await loop.sock_accept(listener)
    with server:
        async with asyncio.timeout(10):
            for line in (b'INFO {"max_payload":1048576}\r\n', *[b"PONG\r\n"] * pongs):
                server.send(line)
                while b"PING" not in (received := await loop.sock_recv(server, 4096)):
                    assert received
            client.cancel()
            with pytest.raises(asyncio.CancelledError):
                await client
            while await loop.sock_recv(server, 4096):
                pass
