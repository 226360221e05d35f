"""Configures and parses the log in which Envoy lists its open streams on demand. No I/O.

A *stream* is an HTTP request that has not ended, or a connection that Envoy forwards without HTTP.
While the runtime key SWITCH is on, each stream writes a line every PERIOD_SECONDS. CR separates the
fields, which a client cannot forge (:mod:`cilia.envoy.access_log`).
"""

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Final, NamedTuple

from cilia.envoy.access_log import PERIOD_SECONDS
from cilia.envoy.xds.messages import NO_TIMEOUT, Message, digest, extension

RUNTIME_KEY: Final = "cilia.report_streams"
OPEN_REQUESTS: Final = "downstream_rq_active"
"""Suffix of the gauge ``http.<listener ID>.*`` that counts a listener's open requests."""
_FORMAT: Final = (
    "%FILTER_CHAIN_NAME%",
    "%DOWNSTREAM_LOCAL_ADDRESS%",
    "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS%",
    "%UPSTREAM_LOCAL_ADDRESS%",
    "%DOWNSTREAM_TLS_VERSION%",
    "%REQUESTED_SERVER_NAME%",
    "%PROTOCOL%",
    "%ROUTE_NAME%",
    "%REQ(:METHOD)%",
    "%REQ(:AUTHORITY)%",
    "%REQ(:PATH)%",
    "%METADATA(ROUTE:cilia:headers)%",
    "%REQ(UPGRADE)%",
)

AddressPort = tuple[IPv4Address | IPv6Address, int]


class Stream(NamedTuple):
    """A line of the log. The fields that do not apply are empty."""

    chain: str
    server: str
    client: str
    upstream: str
    """Envoy's own address and port in its connection to the server."""
    tls_version: str
    server_name: str
    protocol: str
    route: str
    method: str
    host: str
    path: str
    headers: str
    """The headers that the route required; see :func:`route_metadata`."""
    upgrade: str
    """The protocol that the client offered."""

    @property
    def listener(self) -> int:
        """The listener's ID, with which the name of a forwarding chain starts; otherwise 0."""
        number = self.chain.partition("/")[0]
        return int(number) if number.isdecimal() else 0

    @property
    def sockets(self) -> list[tuple[AddressPort, AddressPort]]:
        """The local and remote ends of Envoy's sockets that must close to end the stream.

        An HTTP/2 connection to the server is left out, because other clients may share it.
        """
        found = [(_parse_address_port(self.server), _parse_address_port(self.client))]
        if self.upstream and self.protocol != "HTTP/2":
            found.append((_parse_address_port(self.upstream), _parse_address_port(self.server)))
        return found

    def known_headers(self, values: Iterable[str]) -> dict[str, str]:
        """Return the headers that the route required. A value outside ``values`` is empty."""
        by_digest = {digest(each): each for each in values}
        pairs = (each.partition("=") for each in self.headers.split())
        return dict(sorted((name, by_digest.get(hashed, "")) for name, _, hashed in pairs))


def parse_stream(line: bytes) -> Stream | None:
    """Decode a line without its LF, or return None if it is not about a stream."""
    fields = line.decode(errors="replace").split("\r")
    return Stream(*fields) if len(fields) == len(_FORMAT) else None


def pipe_name(slot: int) -> str:
    """Return the name of an Envoy's pipe, in its working directory."""
    return f"streams-{slot}.fifo"


def route_metadata(required: Iterable[tuple[str, str]]) -> Message:
    """Return the field of a route that reports its required headers, with hashed values."""
    text = " ".join(f"{name}={digest(value)}" for name, value in required)
    return {"metadata": {"filter_metadata": {"cilia": {"headers": text}}}} if text else {}


def with_reports(fields: Message, pipe: Path) -> Message:
    """Add this log to the access log fields of an HttpConnectionManager or a TcpProxy."""
    conditions = [
        {"log_type_filter": {"types": ["DownstreamPeriodic", "TcpPeriodic"]}},
        {"runtime_filter": {"runtime_key": RUNTIME_KEY, "use_independent_randomness": True}},
    ]
    log = _access_log(pipe, "\r".join(_FORMAT)) | {"filter": {"and_filter": {"filters": conditions}}}
    period = {"access_log_flush_interval": f"{PERIOD_SECONDS}s"}
    return {
        "access_log": [*fields.get("access_log", ()), log],
        "access_log_options": fields.get("access_log_options", {}) | period,
    }


def marker_listener(address: str, pipe: Path) -> Message:
    """Return a listener that spreads its connections over the workers, and logs ``Marker``."""
    manager = extension(
        "filters.network.http_connection_manager.v3.HttpConnectionManager",
        stat_prefix="markers",
        route_config={},
        http_filters=[extension("filters.http.router.v3.Router")],
        common_http_protocol_options={"idle_timeout": NO_TIMEOUT},
        access_log=[_access_log(pipe, "%REQ(MARKER)%") | {"filter": {"header_filter": {"header": {"name": "marker"}}}}],
    )
    return {
        "name": "markers",
        "address": {"pipe": {"path": address}},
        "drain_type": "MODIFY_ONLY",  # it must keep working while Envoy is being replaced
        "connection_balance_config": {"exact_balance": {}},
        "filter_chains": [{"filters": [manager]}],
    }


def _access_log(pipe: Path, line: str) -> Message:
    log_format = {"text_format_source": {"inline_string": f"{line}\n"}, "omit_empty_values": True}
    return extension("access_loggers.file.v3.FileAccessLog", path=str(pipe), log_format=log_format)


def _parse_address_port(text: str) -> AddressPort:
    address, _, port = text.rpartition(":")
    return ip_address(address.strip("[]")), int(port)
