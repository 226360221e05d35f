"""Serves ``/ready``, ``/live`` and ``/metrics``. The port is not part of the gateway's Service."""

import asyncio
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from http import HTTPStatus
from typing import Final

from cilia.diagnostics.health import PROMETHEUS_MIME, REQUEST_SECONDS, TEXT_MIME, http_response
from services.gateway.supervisor import Supervisor
from services.gateway.traffic import read_traffic

MAX_CLIENTS: Final = 256
FRESH_SECONDS: Final = 1.0
"""Envoy's statistics are reused for this long, so that scrapes cannot keep it busy."""


class Probes:
    """Answers one request per connection."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._clients: list[asyncio.StreamWriter] = []
        self._traffic, self._expires = Counter[str](), 0.0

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
                if time.monotonic() >= self._expires:
                    self._expires = time.monotonic() + FRESH_SECONDS
                    self._traffic = await read_traffic(self._supervisor.envoy) or self._traffic
                return http_response(HTTPStatus.OK, PROMETHEUS_MIME, "".join(self._metrics()).encode())
        return http_response(HTTPStatus.NOT_FOUND, TEXT_MIME, b"not found; use GET /ready, /live or /metrics\n")

    def _why_unready(self) -> str:
        status = self._supervisor.status()
        return "it is draining" if status.is_draining else "" if status.sequence else status.obstacle

    def _metrics(self) -> Iterator[str]:
        supervisor, traffic = self._supervisor, self._traffic
        yield _describe("responses_total", "HTTP responses, by the class of their status")
        for code in ("1xx", "2xx", "3xx", "4xx", "5xx"):
            yield f'cilia_gateway_responses_total{{code="{code}"}} {traffic["http.downstream_rq_" + code]}\n'
        for name, text, value in (
            ("ready", "1 if the replica should get new clients", not self._why_unready()),
            ("agent_connected", "1 if the node's agent is connected", supervisor.link.is_connected),
            ("refused_parts", "listeners and routes that are not served", len(supervisor.status().refused)),
            ("envoy_restarts_total", "times that Envoy ended or was frozen", supervisor.restarts),
            ("envoy_heap_bytes", "memory that Envoy has allocated", traffic["server.memory_allocated"]),
            ("connections_total", "accepted TCP connections", traffic["listener.downstream_cx_total"]),
            ("open_connections", "open TCP connections of clients", traffic["listener.downstream_cx_active"]),
            ("open_requests", "HTTP requests in progress", traffic["http.downstream_rq_active"]),
            ("unreported_requests_total", "requests whose log no agent read", supervisor.link.discarded),
        ):
            yield f"{_describe(name, text)}cilia_gateway_{name} {value:d}\n"


def _describe(name: str, text: str) -> str:
    kind = "counter" if name.endswith("_total") else "gauge"
    return f"# HELP cilia_gateway_{name} {text}\n# TYPE cilia_gateway_{name} {kind}\n"
