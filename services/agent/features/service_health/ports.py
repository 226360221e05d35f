"""Serves ``healthCheckNodePort``, where external load balancers check for node-local backends."""

import asyncio
import os
import resource
import socket
from collections.abc import Callable
from functools import partial
from http import HTTPStatus
from typing import Final, cast

import msgspec

from cilia.contracts.services import BackendState
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.diagnostics.health import REQUEST_SECONDS, http_response
from cilia.runtime.net.listener import accept
from services.agent.base.keyed_loops import KeyedLoops
from services.agent.core.balancer.directory import ServiceView

MAX_CONNECTIONS: Final = 256
"""Maximum connections over all ports. A further connection closes the oldest."""
MAX_BYTES: Final = 8192
FIRST_RETRY_SECONDS, MAX_RETRY_SECONDS = 0.1, 5.0


class HealthPorts:
    """Serves health check ports on all node addresses. The supervisor runs ``listeners.run``.

    Args:
        notify: Called with a Service's name and the reason when its port cannot be opened.

    Attributes:
        errors: Port -> why it is not open.
    """

    def __init__(self, node: str, notify: Callable[[str, str], None]) -> None:
        self._node, self._notify = node, notify
        self._answers: dict[int, dict[str, dict[bool, bytes]]] = {}
        """Responses by port and Service. While a port moves between Services, the newer Service
        wins.
        """
        self._connections: dict[asyncio.Transport, None] = {}
        self.listeners = KeyedLoops(self._serve)
        self.errors: dict[int, str] = {}

    def update_service(self, name: str, before: ServiceView | None, after: ServiceView | None) -> None:
        """Update the ports and their responses after a Service has changed."""
        previous, port = before.service.health_port if before else 0, after.service.health_port if after else 0
        if previous and previous != port:
            del self._answers[previous][name]
            if not self._answers[previous]:
                del self._answers[previous]
                self.listeners.set(previous, is_wanted=False)
        if after and port:
            self._answers.setdefault(port, {})[name] = build_responses(name, after, self._node)
            self.listeners.set(port, is_wanted=True)

    def close(self) -> None:
        """Abort all open connections."""
        for transport in list(self._connections):
            transport.abort()

    async def _serve(self, port: int) -> None:
        try:
            listening = await self._open(port)
        finally:
            self.errors.pop(port, None)
        with listening:
            await accept(listening, partial(_HttpResponder, partial(self._response_for, port), self._connections), None)

    async def _open(self, port: int) -> socket.socket:
        backoff = Backoff(FIRST_RETRY_SECONDS, MAX_RETRY_SECONDS)
        while True:
            try:
                return _listen(port)
            except OSError as error:
                if port not in self.errors:
                    self.errors[port] = f"failed to open healthCheckNodePort {port}: {os.strerror(error.errno or 0)}"
                    for name in self._answers.get(port, ()):
                        self._notify(name, self.errors[port])
            await backoff.sleep()

    def _response_for(self, port: int, is_ipv6: bool) -> bytes:
        return next((each[is_ipv6] for each in reversed(self._answers.get(port, {}).values())), b"")


def _listen(port: int) -> socket.socket:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))  # there may be more ports than 1,024
    has_both = socket.has_dualstack_ipv6()
    return socket.create_server(
        ("", port), family=socket.AF_INET6 if has_both else socket.AF_INET, dualstack_ipv6=has_both
    )


class _HttpResponder(asyncio.Protocol):
    """Responds to one HTTP request, regardless of its path."""

    def __init__(self, answer: Callable[[bool], bytes], connections: dict[asyncio.Transport, None]) -> None:
        self._answer, self._connections = answer, connections
        self._request = b""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._timer = asyncio.get_running_loop().call_later(REQUEST_SECONDS, self._transport.abort)
        self._connections[self._transport] = None
        if len(self._connections) > MAX_CONNECTIONS:
            oldest = next(iter(self._connections))
            del self._connections[oldest]
            oldest.abort()

    def data_received(self, data: bytes) -> None:
        self._request += data
        if len(self._request) > MAX_BYTES:
            self._transport.abort()
        elif b"\n\r\n" in self._request or b"\n\n" in self._request:
            is_ipv6 = "." not in self._transport.get_extra_info("sockname")[0]
            head, gap, body = self._answer(is_ipv6).partition(b"\r\n\r\n")
            self._transport.write(head + gap + (b"" if self._request.startswith(b"HEAD ") else body))
            self._transport.close()

    def connection_lost(self, _: Exception | None) -> None:
        self._timer.cancel()
        self._connections.pop(self._transport, None)


# Builds ``healthCheckNodePort`` responses as kube-proxy does (pkg/proxy/healthcheck).


def build_responses(name: str, view: ServiceView, node: str) -> dict[bool, bytes]:
    """Return the HTTP responses for requests over IPv4 (key False) and IPv6 (key True).

    Terminating backends are not counted, so that load balancers drain the node while they still
    serve. For a dual-stack Service, only backends of the request's IP family are counted.
    """
    ready = {
        key.address
        for key, backend in view.backends.items()
        if backend.node == node and backend.state is BackendState.ACTIVE and backend.weight
    }
    families = {":" in address for address in view.service.cluster_ips}
    counts = {is_ipv6: sum((":" in address) is is_ipv6 for address in ready) for is_ipv6 in families}
    return {is_ipv6: _build_response(name, counts.get(is_ipv6, sum(counts.values()))) for is_ipv6 in (False, True)}


def _build_response(service: str, count: int) -> bytes:
    namespace, _, name = service.partition("/")
    body = {"service": {"namespace": namespace, "name": name}, "localEndpoints": count, "serviceProxyHealthy": True}
    return http_response(
        HTTPStatus.OK if count else HTTPStatus.SERVICE_UNAVAILABLE,
        "application/json",
        msgspec.json.encode(body),
        "X-Content-Type-Options: nosniff",
        f"X-Load-Balancing-Endpoint-Weight: {count}",
    )
