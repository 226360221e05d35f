"""Serves Hubble's gRPC API (:mod:`cilia.flows.hubble`) with the flows of all nodes."""

from ipaddress import ip_address
from pathlib import Path
from typing import Final

from msgspec import Struct

from cilia.flows.hubble.transport import GrpcServer, Services
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import BadConfig
from cilia.runtime.net.listener import listen
from cilia.runtime.net.tls import Credentials
from cilia.runtime.process.lifecycle import Loop
from services.hubble.clients import Clients

UNIX: Final = "unix:"


class ApiConfig(Struct, frozen=True, kw_only=True):
    """Hubble's gRPC API."""

    listen: str = "127.0.0.1:4245"
    """Address of the API, as ``address:port`` or ``unix:PATH``. An IP address other than loopback
    needs ``api.tls`` or ``api.anonymous``. If empty, the API is off.
    """
    tls: Path | None = None
    """Directory with ``tls.crt``, ``tls.key`` and the clients' ``ca.crt``, such as ``pki/hubble``.
    It turns on TLS 1.3 without resumption, and is read for each handshake. Only admins and
    observers are admitted, unless ``api.anonymous`` is set.
    """
    anonymous: bool = False
    """Serve clients without a certificate. Every client that can connect then sees all flows."""
    keepalive_seconds: float = 30.0
    """Interval of pings to clients. An unresponsive client is dropped after twice this time."""

    def __post_init__(self) -> None:
        if self.keepalive_seconds <= 0:
            raise ValueError(f"keepalive_seconds must be above 0, got {self.keepalive_seconds:g}")
        is_tcp = self.listen and not self.listen.startswith(UNIX)
        if is_tcp and not (ip_address(self.address[0]).is_loopback or self.tls or self.anonymous):
            raise ValueError(
                f"listen {self.listen!r} would expose all flows to any client; "
                "set tls to require client certificates, or set anonymous to accept the exposure"
            )

    @property
    def address(self) -> tuple[str, int]:
        """Address and port to listen on."""
        host, _, port = self.listen.rpartition(":")
        if not (host and port.isdecimal() and int(port) < 1 << 16):
            raise ValueError(f"listen must be address:port, got {self.listen!r}")
        return host.strip("[]"), int(port)


def api_loops(config: ApiConfig, services: Services, metrics: Metrics) -> dict[str, Loop]:
    """Return the loop that serves the API, or no loop if the API is off."""
    refusal = Clients(config.tls).why_refused if config.tls and not config.anonymous else lambda _: ""
    server = GrpcServer(services, refusal, config.keepalive_seconds)
    metrics.gauge("api_calls", "Hubble API calls in progress", lambda: server.calls)

    async def serve() -> None:
        tls = Credentials(config.tls).server_context("h2") if config.tls else None
        try:
            if config.listen.startswith(UNIX):
                await server.serve_unix(Path(config.listen.removeprefix(UNIX)), tls)
            else:
                with listen(*config.address) as listening:
                    await server.serve(listening, tls)
        except OSError as error:
            raise BadConfig("api.listen", config.listen, reason=str(error)) from error

    return {"api": serve} if config.listen else {}
