"""Tests single health probes against healthy, failing and hostile servers."""

import asyncio
import socket
from collections.abc import Iterable
from contextlib import closing, suppress
from itertools import repeat

import pytest

from cilia.contracts.services import BackendKey, HealthCheck
from cilia.runtime.net.listener import listen
from services.agent.features.service_health.results import Target
from services.agent.features.service_health.subsystem import _evaluate_response, probe


async def is_alive(node: str) -> bool:
    return node == "alive"


def target_at(server: socket.socket, path: str, seconds: float = 30) -> Target:
    address, port = server.getsockname()[:2]
    return Target(BackendKey("shop/web", address, ()), port, HealthCheck(path, timeout_seconds=seconds))


async def check(parts: Iterable[bytes], path: str = "/", address: str = "127.0.0.1") -> tuple[str, bytes]:
    """Return the verdict on an answer, and the request."""
    request: asyncio.Future[bytes] = asyncio.Future()

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        heard = await reader.readuntil(b"\r\n\r\n")
        with closing(writer), suppress(OSError):
            for part in parts:
                writer.write(part)
                await writer.drain()
                await asyncio.sleep(0.002)
        request.set_result(heard)

    server = listen(address, 0)
    async with await asyncio.start_server(answer, sock=server):
        return await probe(target_at(server, path), is_alive), await request


@pytest.mark.parametrize(
    ("parts", "verdict"),
    [
        ([b"HTTP/1.1 200 OK\r\n\r\n"], ""),
        ([b"HTTP/1.0 302\r\nLocation: http://169.254.169.254/\r\n\r\n"], ""),
        ([b"HTTP/1.1 2", b"04 No Content\r\n"], ""),
        ([b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n", b"HTTP/1.1 200 OK\r\n"], ""),
        (repeat(b"HTTP/1.1 200 OK\r\n"), ""),
        ([b"HTTP/1.1 404 Not Found\r\n\r\n"], "status 404"),
        ([b"HTTP/1.1 503 No\r\n\r\nHTTP/1.1 200 OK\r\n"], "status 503"),
        ([b"HTTP/1.1 200", b"0 OK\r\n"], "no valid HTTP response"),
        ([b"SSH-2.0-OpenSSH\r\n"], "no valid HTTP response"),
        ([], "no valid HTTP response"),
        (repeat(b"x" * 3000), "no valid HTTP response"),
        (repeat(b"HTTP/1.1 100 Continue\r\n\r\n" * 100), "no valid HTTP response"),
    ],
)
async def test_final_http_status_determines_health_probe_result(parts: Iterable[bytes], verdict: str) -> None:
    assert (await check(parts))[0] == verdict


async def test_health_probe_path_cannot_inject_header_lines() -> None:
    _, request = await check([], "/a?b=%20\r\nFLUSHALL ", "::1")
    assert request.startswith(b"GET /a?b=%20%0D%0AFLUSHALL%20 HTTP/1.1\r\nHost: [::1]:")


async def test_unresponsive_open_port_passes_tcp_but_fails_http_health_check() -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        assert await probe(target_at(server, ""), is_alive) == "ECONNREFUSED"
        server.listen()
        assert await probe(target_at(server, ""), is_alive) == ""
        assert await probe(target_at(server, "/", 0.02), is_alive) == "no response within 0.02 s"


async def test_remote_backend_health_probe_timeout_counts_only_if_its_node_is_down() -> None:
    with listen("127.0.0.1", 0) as server:
        target = target_at(server, "/", 0.02)
        assert await probe(target._replace(absent_node="dead"), is_alive)
        with pytest.raises(TimeoutError):
            await probe(target._replace(absent_node="alive"), is_alive)
    assert await probe(target._replace(absent_node="alive"), is_alive) == "ECONNREFUSED"


async def test_health_probe_reads_slowly_arriving_response_with_backoff(monkeypatch: pytest.MonkeyPatch) -> None:
    pauses: list[float] = []

    async def trickle(seconds: float) -> None:
        pauses.append(seconds)
        server.send(b"x" if sum(pauses) < 2 else bytes(4096))

    server, client = socket.socketpair()
    with server, client, monkeypatch.context() as patch:
        patch.setattr(asyncio, "sleep", trickle)
        client.setblocking(False)
        server.send(b"x")
        assert await _evaluate_response(client) == "no valid HTTP response"
    assert len(pauses) < 15
