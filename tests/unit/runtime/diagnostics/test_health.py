"""Tests the minimal HTTP server for Prometheus scrapes and kubelet probes."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest

from cilia.runtime.diagnostics import health
from cilia.runtime.diagnostics.health import serve_health
from cilia.runtime.diagnostics.metrics import Metrics
from laboratory.programs.servers import free_port
from tests.fakes.clock import end


@asynccontextmanager
async def serving(unhealthy: Callable[[], str] = lambda: "") -> AsyncIterator[int]:
    port, metrics = free_port(), Metrics()
    metrics.gauge("endpoints", "endpoints here", lambda: 7)
    task = asyncio.create_task(serve_health(f"127.0.0.1:{port}", metrics, unhealthy, lambda: "probing"))
    async with asyncio.timeout(30):
        while True:
            try:
                _, writer = await asyncio.open_connection("127.0.0.1", port)
                break
            except OSError:
                await asyncio.sleep(0.005)
    writer.close()
    await writer.wait_closed()
    try:
        yield port
    finally:
        await end(task)


async def send(port: int, request: bytes) -> str:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(request)
    answer = (await reader.read()).decode()
    writer.close()
    await writer.wait_closed()
    return answer


@pytest.mark.parametrize(
    ("line", "status", "body"),
    [
        (b"GET /healthz HTTP/1.1", "200 OK", "ok\n"),
        (b"GET /healthz?verbose=1 HTTP/1.1", "200 OK", "ok\n"),
        (b"GET /healthz?rollout HTTP/1.1", "503 Service Unavailable", "probing\n"),
        (b"GET /metrics HTTP/1.1", "200 OK", "cilia_endpoints 7.0\n"),
        (b"GET / HTTP/1.1", "404 Not Found", "not found; use /metrics or /healthz\n"),
        (b"POST /healthz HTTP/1.1", "405 Method Not Allowed", "only GET is supported\n"),
        (b"nonsense", "405 Method Not Allowed", "only GET is supported\n"),
    ],
)
async def test_health_server_routes_http_request_by_method_and_path(line: bytes, status: str, body: str) -> None:
    async with serving() as port:
        answer = await send(port, line + b"\r\nHost: x\r\n\r\n")
    head, _, content = answer.partition("\r\n\r\n")
    assert head.startswith(f"HTTP/1.1 {status}\r\n")
    assert content.endswith(body)
    assert f"Content-Length: {len(content)}" in head


async def test_unhealthy_service_returns_503_with_reason() -> None:
    async with serving(lambda: "no state yet") as port:
        answer = await send(port, b"GET /healthz HTTP/1.1\r\n\r\n")
    assert answer.startswith("HTTP/1.1 503 Service Unavailable")
    assert answer.endswith("\r\n\r\nno state yet\n")


async def test_health_server_survives_oversized_request_and_disconnect() -> None:
    async with serving() as port:
        assert await send(port, b"GET /" + b"x" * 100_000) == ""
        _, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET ")
        writer.close()
        await writer.wait_closed()
        assert "200 OK" in await send(port, b"GET /healthz HTTP/1.1\r\n\r\n")


async def test_health_server_without_listen_address_idles_until_cancelled() -> None:
    task = asyncio.create_task(serve_health("", Metrics(), lambda: ""))
    await asyncio.sleep(0)
    assert not task.done()
    await end(task)


@pytest.mark.parametrize(
    ("header", "is_openmetrics"),
    [
        (b"Accept: application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5,*/*;q=0.1", True),
        (b"accept: text/plain; q=0.2, Application/OpenMetrics-Text; q=0.5", True),
        (b"Accept: application/openmetrics-text;q=0.3,text/plain", False),
        (b"Accept: application/openmetrics-text;q=0", False),
        (b"Accept: text/plain;q=...", False),
        (b"Accept: */*", False),
        (b"X-Accept: application/openmetrics-text", False),
    ],
)
async def test_openmetrics_is_served_when_client_prefers_it(header: bytes, is_openmetrics: bool) -> None:
    async with serving() as port:
        answer = await send(port, b"GET /metrics HTTP/1.1\r\n" + header + b"\r\n\r\n")
    assert "cilia_endpoints 7.0" in answer
    assert ("Content-Type: application/openmetrics-text" in answer) == answer.endswith("# EOF\n") == is_openmetrics


async def test_metric_scrapes_are_throttled_but_health_probes_are_not(monkeypatch: pytest.MonkeyPatch) -> None:
    Metrics().prometheus()  # its imports take their time
    monkeypatch.setattr(health, "MAX_SCRAPE_LOAD", 1e-9)
    monkeypatch.setattr(health, "REQUEST_SECONDS", 1.0)
    async with serving() as port:
        paths = (b"metrics",) * 20 + (b"healthz",)
        *scrapes, probe = await asyncio.gather(*(send(port, b"GET /%b HTTP/1.1\r\n\r\n" % path) for path in paths))
    assert sum("200 OK" in answer for answer in scrapes) == 1
    assert "200 OK" in probe
