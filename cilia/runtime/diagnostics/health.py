"""Minimal HTTP server for ``/healthz`` and ``/metrics``, for the kubelet and Prometheus.

It serves one GET request per connection. With TLS for metrics, the same port still serves
``/healthz`` and ``/livez`` in plain HTTP, because the kubelet's probes have no client certificate.
"""

import asyncio
import logging
import re
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, nullcontext
from http import HTTPStatus

from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.diagnostics.metrics_tls import HANDSHAKE_BYTE, MetricsTls, TlsExchange

log = logging.getLogger(__name__)

REQUEST_SECONDS = 5.0
MAX_HEAD_BYTES = 8192
NO_TLS = MetricsTls()
MAX_SCRAPE_LOAD = 0.25
"""Maximum fraction of the event loop's time that metrics scrapes may use."""
TEXT_MIME = "text/plain; charset=utf-8"
PROMETHEUS_MIME = "text/plain; version=1.0.0; charset=utf-8; escaping=underscores"
OPENMETRICS_MIME = "application/openmetrics-text; version=1.0.0; charset=utf-8"


class _ScrapeLimiter:
    """Runs one scrape at a time, each after a delay proportional to the previous one's CPU time."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._rested_at = 0.0

    @asynccontextmanager
    async def take(self) -> AsyncIterator[None]:
        async with self._lock:
            await asyncio.sleep(self._rested_at - time.monotonic())
            began = time.thread_time()
            yield
            self._rested_at = time.monotonic() + (time.thread_time() - began) * (1 / MAX_SCRAPE_LOAD - 1)


async def serve_health(
    listen: str,
    metrics: Metrics,
    unhealthy: Callable[[], str],
    unready: Callable[[], str] | None = None,
    *,
    tls: MetricsTls = NO_TLS,
) -> None:
    """Serve ``/healthz``, ``/livez`` and ``/metrics`` until cancelled.

    Args:
        listen: Address as ``host:port``. If it is empty, nothing is served.
        unhealthy: Returns why the process is unhealthy, or an empty string if it is healthy.
        unready: Replaces ``unhealthy`` for ``/healthz?rollout``.
    """
    if not listen:
        await asyncio.Event().wait()
    host, _, port = listen.rpartition(":")
    scrapes = _ScrapeLimiter()
    tls.current_context()  # logs unusable files before the first scrape

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        write: Callable[[bytes], None]
        try:
            async with asyncio.timeout(REQUEST_SECONDS):
                first = await reader.readexactly(1)
                if first != HANDSHAKE_BYTE:
                    head, write = first + await reader.readuntil(b"\r\n\r\n"), writer.write
                elif context := tls.current_context():
                    exchange = TlsExchange(context, reader, writer)
                    head, write = await exchange.read_head(MAX_HEAD_BYTES), exchange.write
                else:
                    raise ConnectionError("the client wants TLS, but no certificate is loaded")
                shown = metrics if first == HANDSHAKE_BYTE or not tls.certificate_file else None
                check = unready if unready and head.startswith(b"GET /healthz?rollout") else unhealthy
                async with scrapes.take() if shown and head.startswith(b"GET /metrics") else nullcontext():
                    write(_respond(head, shown, check))
                await writer.drain()
        except (TimeoutError, asyncio.IncompleteReadError, asyncio.LimitOverrunError, OSError) as error:
            log.debug("dropped a health request: %s", error)
            writer.transport.abort()  # otherwise an unread response would stay in memory
        finally:
            writer.close()

    server = await asyncio.start_server(answer, host.strip("[]"), int(port), limit=MAX_HEAD_BYTES)
    async with server:
        await server.serve_forever()


def _respond(head: bytes, metrics: Metrics | None, unhealthy: Callable[[], str]) -> bytes:
    """Return the response to a request. ``metrics`` is None if this client may not read them."""
    method, _, rest = head.partition(b" ")
    path = rest.partition(b" ")[0].partition(b"?")[0]
    match (method, path):
        case (b"GET", b"/metrics") if metrics and _prefers_openmetrics(head):
            return http_response(HTTPStatus.OK, OPENMETRICS_MIME, metrics.openmetrics())
        case (b"GET", b"/metrics") if metrics:
            return http_response(HTTPStatus.OK, PROMETHEUS_MIME, metrics.prometheus())
        case (b"GET", b"/metrics"):
            return http_response(HTTPStatus.FORBIDDEN, TEXT_MIME, b"metrics need TLS; use https on this port\n")
        case (b"GET", b"/livez"):
            return http_response(HTTPStatus.OK, TEXT_MIME, b"ok\n")
        case (b"GET", b"/healthz"):
            reason = unhealthy()
            status = HTTPStatus.SERVICE_UNAVAILABLE if reason else HTTPStatus.OK
            return http_response(status, TEXT_MIME, (reason or "ok").encode() + b"\n")
        case (b"GET", _):
            return http_response(HTTPStatus.NOT_FOUND, TEXT_MIME, b"not found; use /metrics or /healthz\n")
        case _:
            return http_response(HTTPStatus.METHOD_NOT_ALLOWED, TEXT_MIME, b"only GET is supported\n")


def _prefers_openmetrics(head: bytes) -> bool:
    """Return True if ``Accept`` ranks OpenMetrics at least as high as text (RFC 9110, 12.5.1)."""
    offers = b",".join(re.findall(rb"\naccept:(.*)", head.lower())).replace(b" ", b"").split(b",")

    def weight(kind: bytes) -> float:
        weights = (re.search(rb";q=(\d\.?\d*)", offer) for offer in offers if offer.startswith(kind))
        return max((float(each[1]) if each else 1.0 for each in weights), default=0.0)

    return 0 < weight(b"application/openmetrics-text") >= weight(b"text/plain")


def http_response(status: HTTPStatus, kind: str, body: bytes, *headers: str) -> bytes:
    """Return a complete HTTP response with ``Connection: close``."""
    head = f"HTTP/1.1 {status} {status.phrase}\r\nContent-Type: {kind}\r\nContent-Length: {len(body)}\r\n"
    return (head + "\r\n".join((*headers, "Connection: close\r\n\r\n"))).encode() + body
