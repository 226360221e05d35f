"""Connections that stay open: when access is revoked, at the limit, and after an upgrade."""

import asyncio
import ssl
from contextlib import suppress

import pytest

from laboratory.wait import wait_until
from services.gateway.envoy import Limits
from services.gateway.resources import startup
from services.gateway.resources.environment import UPGRADES
from tests.gateway.envoy import harness
from tests.gateway.envoy.parts import listener, route, rule
from tests.proxy.resources.certificates import CA

GET = b"GET / HTTP/1.1\r\nhost: a.test\r\n\r\n"
HEAD = GET.replace(b"GET", b"HEAD")
UPGRADE = b"GET /%s HTTP/1.1\r\nhost: a.test\r\nconnection: upgrade\r\nupgrade: %s\r\n\r\n"
UPLOAD = b"POST /raw HTTP/1.1\r\nhost: a.test:8443\r\ncookie: %s\r\ncontent-length: %d\r\n\r\n"


async def close(writer):
    writer.close()
    with suppress(OSError):
        await writer.wait_closed()


async def connect(gateway, data, **options):
    reader, writer = await asyncio.open_connection("127.0.0.1", gateway.port, **options)
    gateway.stack.push_async_callback(close, writer)
    writer.write(data)
    return reader, writer


async def read_status(reader):
    return int((await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), 20)).split()[1])


async def serve_raw(gateway):
    """Add a backend that answers only /raw/switch. Return what it receives after the headers."""
    received = bytearray()

    async def serve(reader, writer):
        gateway.stack.callback(writer.close)
        if b"/switch" in (head := await reader.readuntil(b"\r\n\r\n")):
            upgrade = next(each for each in head.splitlines() if each.startswith(b"upgrade"))
            writer.write(b"HTTP/1.1 101 OK\r\nconnection: upgrade\r\n%s\r\n\r\n" % upgrade)
        while data := await reader.read(1 << 16):
            received.extend(data)

    server = await asyncio.start_server(serve, "127.0.0.1", limit=1 << 17)
    gateway.stack.callback(server.close)
    await gateway.update(backends={("ns/raw", 80, False): [(*server.sockets[0].getsockname(), 1)]})
    await gateway.serve(route(rule("/", "a"), rule("/raw", "raw")))
    return received


async def test_an_open_connection_reaches_no_backend_once_its_listener_is_restricted(monkeypatch):
    monkeypatch.setattr(harness, "DRAIN_SECONDS", 60)
    tls = {"ssl": CA.tls(ssl.PROTOCOL_TLS_CLIENT, None), "server_hostname": "a.test"}
    async with harness.run_gateway() as gateway:
        await gateway.add_backends("a")
        secure, statuses = (gateway.port, "HTTPS", "", "ns/good"), []
        for before, after in (
            (listener(*secure), listener(*secure, client_authorities=CA.trust["ca.crt"].decode())),
            (listener(*secure), listener(gateway.port, "HTTPS", is_closed=True)),
            (listener(*secure), None),
            (listener(gateway.port), None),
        ):
            await gateway.update({"web": before, "0": route(rule("/", "a"))})
            reader, writer = await connect(gateway, HEAD, **tls if before.certificates else {})
            assert await read_status(reader) == 200
            await gateway.update({"web": after})
            writer.write(HEAD)
            statuses.append(await read_status(reader))
        assert (statuses, len(gateway.received)) == ([421] * 4, 4)


@pytest.mark.parametrize("stalled", [b"", UPLOAD % (b"a", 9)], ids=["idle", "upload"])
async def test_silent_connections_are_closed_only_near_the_connection_limit(monkeypatch, stalled):
    async def is_served():
        return await gateway.result() == "a"

    monkeypatch.setattr(harness, "Limits", lambda *_: Limits(1, 1024, 20))
    for timer in startup._SHORTER_TIMEOUTS["timer_scale_factors"]:
        monkeypatch.setitem(timer, "min_timeout", "1s")
    async with harness.run_gateway() as gateway:
        received = await serve_raw(gateway)
        reader, writer = await connect(gateway, UPGRADE % (b"raw/switch", b"websocket"))
        assert await read_status(reader) == 101
        await asyncio.sleep(1.5)
        writer.write(b"open")
        await wait_until(lambda: received == b"open")
        await asyncio.gather(*(connect(gateway, stalled) for _ in range(25)))
        assert not await is_served()
        await wait_until(is_served)


async def test_upgraded_protocols_carry_data_only_after_the_backend_has_agreed(gateway):
    received = await serve_raw(gateway)
    for name in UPGRADES:
        await connect(gateway, UPGRADE % (b"raw", name.encode()) + GET)
        reader, writer = await connect(gateway, UPGRADE % (b"raw/switch", name.upper().encode()))
        assert await read_status(reader) == 101
        writer.write(b"!")
    await wait_until(lambda: received.count(b"!") == len(UPGRADES))
    assert GET not in received


async def test_a_large_upload_with_a_large_header_and_a_port_in_its_host_arrives(gateway):
    received, size = await serve_raw(gateway), 16 << 20
    await connect(gateway, UPLOAD % (b"a" * 70_000, size) + bytes(size))
    await wait_until(lambda: len(received) == size)
