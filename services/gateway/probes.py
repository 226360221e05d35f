"""Serves ``/ready``, ``/live`` and ``/metrics``. The port is not part of the gateway's Service."""

import asyncio
import time
from collections import Counter
from collections.abc import Callable
from contextlib import closing, suppress
from http import HTTPStatus
from typing import Final

from cilia.runtime.diagnostics.health import PROMETHEUS_MIME, REQUEST_SECONDS, TEXT_MIME, http_response
from cilia.runtime.diagnostics.metrics import Metrics, Series
from services.gateway.supervisor import Supervisor

MAX_CLIENTS: Final = 256
FRESH_SECONDS: Final = 1.0
"""Envoy's statistics are reused for this long, so that scrapes cannot keep it busy."""


class Probes:
    """Answers one request per connection."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._clients: list[asyncio.StreamWriter] = []
        self._traffic, self._expires = Counter[str](), 0.0
        self._metrics = Metrics()
        self._register_metrics(self._metrics)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Handle a connection. If there are too many, close the oldest."""
        self._clients = [each for each in self._clients if not each.is_closing()] + [writer]
        if len(self._clients) > MAX_CLIENTS:
            self._clients[0].close()
        with closing(writer), suppress(OSError, EOFError, asyncio.LimitOverrunError, asyncio.CancelledError):
            async with asyncio.timeout(REQUEST_SECONDS):
                response = await self._respond(await reader.readuntil(b"\r\n\r\n"))
            if not writer.is_closing():
                writer.write(response)

    async def _respond(self, head: bytes) -> bytes:
        match head.replace(b"?", b" ").split(b" ", 2)[:2]:
            case [b"GET", b"/ready"] if reason := self._why_unready():
                return http_response(HTTPStatus.SERVICE_UNAVAILABLE, TEXT_MIME, f"{reason}\n".encode())
            case [b"GET", b"/ready" | b"/live"]:
                return http_response(HTTPStatus.OK, TEXT_MIME, b"ok\n")
            case [b"GET", b"/metrics"]:
                if (envoy := self._supervisor.envoy) and time.monotonic() >= self._expires:
                    self._expires = time.monotonic() + FRESH_SECONDS
                    self._traffic = await envoy.read_traffic() or self._traffic
                return http_response(HTTPStatus.OK, PROMETHEUS_MIME, self._metrics.prometheus())
        return http_response(HTTPStatus.NOT_FOUND, TEXT_MIME, b"not found; use GET /ready, /live or /metrics\n")

    def _why_unready(self) -> str:
        """A draining replica stays ready, so Kubernetes lists it as terminating but serving."""
        status = self._supervisor.status()
        return "" if status.sequence else status.obstacle

    def _count_responses(self) -> Series:
        return [({"code": f"{digit}xx"}, self._traffic[f"http.downstream_rq_{digit}xx"]) for digit in "12345"]

    def _register_metrics(self, metrics: Metrics) -> None:
        supervisor = self._supervisor

        def read(name: str) -> Callable[[], float]:
            return lambda: self._traffic[name]

        metrics.count("gateway", supervisor.counters)
        metrics.counters("cilia_gateway_responses_total", "HTTP responses, by class of status", self._count_responses)
        metrics.gauge("gateway_ready", "1 if the replica serves clients", lambda: not self._why_unready())
        metrics.gauge("gateway_agent_connected", "1 if the agent is connected", lambda: supervisor.link.is_connected)
        metrics.gauge(
            "gateway_refused_parts", "unserved listeners and routes", lambda: len(supervisor.status().refused)
        )
        metrics.gauge("gateway_envoy_heap_bytes", "memory that Envoy has allocated", read("server.memory_allocated"))
        metrics.gauge("gateway_open_connections", "TCP connections of clients", read("listener.downstream_cx_active"))
        metrics.gauge("gateway_open_requests", "HTTP requests in progress", read("http.downstream_rq_active"))
