"""Configures and parses Envoy's access log, from which the agent creates HTTP flows. No I/O.

A line is text, which costs Envoy and the agent less than JSON. CR separates its fields. A client
cannot forge a field, because Envoy accepts neither CR nor LF in a request's target or headers, and
replaces them in a server name::

    head, latency, start, server name, host, path, any number of name:value, connection ID

The *head* is the same for similar requests of one connection, so a reader can count requests
without decoding them. Spaces separate its parts::

    connection ID, client, server, direction, subject,
    scheme, stage, route, protocol, status, method

The connection ID is at both ends, which reveals a line that was spliced from two others.
"""

import re
from collections.abc import Sequence, Set
from enum import StrEnum
from pathlib import Path
from socket import AF_INET, AF_INET6, inet_pton
from typing import Any, Final, NamedTuple
from urllib.parse import quote_from_bytes

from cilia.model.http.files import ACCESS_LOG, Listener, LogSettings

FLUSH_MILLISECONDS: Final = 100
"""Value for Envoy's ``--file-flush-interval-msec``, whose default would delay flows by 10 s."""
OPEN_SECONDS: Final = 2
"""Age at which a request that has not ended is logged for a first time."""
PERIOD_SECONDS: Final = 0.5
"""Interval at which Envoy offers each open request to its access logs."""
ENVOY_PORTS: Final = range(1025, 32768)
"""Source ports of the connections and probes that Envoy sends with its client's address."""
MAX_METHOD: Final = 24
MAX_HOST: Final = 262
MAX_PATH: Final = 512
MAX_HEADER_VALUE: Final = 128
MAX_HEADERS: Final = 8
"""Maximum number of header names in the setting ``proxy.flow_headers``."""
MAX_LINE: Final = 4096
FAILURE_HEADER: Final = "x-cilia-proxy-failure"
"""Marks a response of Envoy that the client never gets. Its value starts with a colon, which the
log appends to the route.
"""
SEPARATOR: Final = b"\r"

_HEADER_NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,64}")
_OPEN_STAGES: Final = (b"DownstreamPeriodic", b"TcpUpstreamConnected", b"TcpConnectionStart")
_PRINTABLE: Final = bytes(range(0x20, 0x7F))
_FILE_LOG: Final = "type.googleapis.com/envoy.extensions.access_loggers.file.v3.FileAccessLog"


class Action(StrEnum):
    """What Envoy did with a request or a TLS connection."""

    ALLOW = "allow"
    DENY = "deny"
    AUDIT = "audit"
    INVALID = "invalid"
    """Envoy responded before it evaluated the rules, for example to a malformed request."""


class Connection(NamedTuple):
    """A client's connection to Envoy, with its addresses after DNAT."""

    id: int
    client: str
    client_port: int
    server: str
    server_port: int
    egress: bool
    subject: int
    """Identity of the local pod whose rules apply."""


class RequestHead(NamedTuple):
    """The fields that similar requests of one connection have in common."""

    connection: Connection
    scheme: str
    """``http``, ``https``, or ``tls`` for a connection that Envoy does not decrypt."""
    is_open: bool
    """The request has not ended, so it will be logged again."""
    action: Action
    cookie: int
    """Cookie of the allowing policy; 0 if there is none."""
    protocol: str
    status: int
    """HTTP status code; 0 if there is no response."""
    method: str


class LoggedRequest(NamedTuple):
    """A request or a TLS connection. Bytes other than printable ASCII are percent-encoded."""

    head: RequestHead
    start_ns: int
    """Unix time in ns."""
    latency_us: int
    """Time from the first byte of the request to the first byte of the response."""
    server_name: str
    host: str
    path: str
    """The normalised path that the rules were applied to, without its query."""
    query: str = ""
    headers: tuple[tuple[str, str], ...] = ()
    is_truncated: bool = False
    """The path or the query string was too long, and has been truncated."""


def route_name(action: Action, cookie: int = 0) -> str:
    """Return a route name that encodes the verdict and the decimal policy cookie for the log."""
    return f"{action}:{cookie}"


def check_header_names(names: Sequence[str]) -> None:
    """Raise ValueError unless all these request headers can be logged."""
    if len(names) > MAX_HEADERS:
        raise ValueError(f"the setting flow_headers has {len(names)} header names, but the limit is {MAX_HEADERS}")
    for name in names:
        if not _HEADER_NAME.fullmatch(name):
            raise ValueError(
                f"flow_headers has {name!r}, but a header name must be 1 to 64 letters, digits, '-', '_' or '.'"
            )


def http_log_fields(listener: Listener, settings: LogSettings, directory: Path, *, is_tls: bool) -> dict[str, Any]:
    """Return the fields of an HttpConnectionManager that make it log its requests.

    They do not depend on the listener's rules, so a change of rules drains no connection.

    Raises:
        ValueError: A header name in the settings is invalid.
    """
    if not settings.enabled:
        return {}
    request = f"%ROUTE_NAME%%RESP({FAILURE_HEADER}):1% %PROTOCOL% %RESPONSE_CODE% %REQ(:METHOD):{MAX_METHOD}%"
    log = file_log(
        directory / ACCESS_LOG,
        _head_format(listener, "https" if is_tls else "http", request),
        *request_fields(settings, is_tls=is_tls),
    )
    has_ended = {"log_type_filter": {"types": ["DownstreamEnd"]}}
    first, period = OPEN_SECONDS * 1000 - 50, int(PERIOD_SECONDS * 1000)
    is_due = {"and_filter": {"filters": [_age_filter("GE", first), _age_filter("LE", first + period - 10)]}}
    return {
        "access_log": [log | {"filter": {"or_filter": {"filters": [has_ended, is_due]}}}],
        "access_log_options": {"access_log_flush_interval": f"{PERIOD_SECONDS}s"},
    }


def request_fields(settings: LogSettings, *, is_tls: bool) -> tuple[str, ...]:
    """Return the formats of the fields after the head. Raises ValueError for a bad header name."""
    check_header_names(settings.headers)
    return (
        "%COMMON_DURATION(DS_RX_BEG:DS_TX_BEG:us)%",
        "%START_TIME(%s%6f)%",
        "%REQUESTED_SERVER_NAME%" if is_tls else "",
        f"%REQ(:AUTHORITY):{MAX_HOST}%",
        f"%PATH({'WQ' if settings.query else 'NQ'}:PATH):{MAX_PATH + 1}%",
        *(f"{name}:%REQ({name}):{MAX_HEADER_VALUE}%" for name in map(str.lower, settings.headers)),
    )


def _age_filter(operator: str, milliseconds: int) -> dict[str, Any]:
    limit = {"default_value": milliseconds, "runtime_key": f"cilia.open_request_ms.{operator}"}
    return {"duration_filter": {"comparison": {"op": operator, "value": limit}}}


def tls_log_fields(listener: Listener, settings: LogSettings, directory: Path, *, route: str) -> dict[str, Any]:
    """Return the fields of a TcpProxy that make it log its connections with their server names.

    The field ``access_log`` also suits a Listener.

    Args:
        route: A :func:`route_name`, or command operators of Envoy that produce one.
    """
    if not settings.enabled:
        return {}
    head = _head_format(listener, "tls", f"{route}  0 ")
    log = file_log(directory / ACCESS_LOG, head, "", "%START_TIME(%s%6f)%", "%REQUESTED_SERVER_NAME%", "", "")
    return {
        "access_log": [log | {"filter": {"log_type_filter": {"types": ["TcpPeriodic"], "exclude": True}}}],
        "access_log_options": {"flush_access_log_on_connected": True},
    }


def _head_format(listener: Listener, scheme: str, request: str) -> str:
    # DOWNSTREAM_REMOTE_ADDRESS would follow the client's X-Forwarded-For.
    ends = "%CONNECTION_ID% %DOWNSTREAM_DIRECT_REMOTE_ADDRESS% %DOWNSTREAM_LOCAL_ADDRESS%"
    return f"{ends} {'e' if listener.egress else 'i'} {listener.subject} {scheme} %ACCESS_LOG_TYPE% {request}"


def file_log(path: str | Path, *fields: str) -> dict[str, Any]:
    """Return an access log whose lines have these fields, and then the connection ID."""
    line = SEPARATOR.decode().join((*fields, "%CONNECTION_ID%\n"))
    log_format = {"text_format_source": {"inline_string": line}, "omit_empty_values": True}
    config = {"@type": _FILE_LOG, "path": str(path), "log_format": log_format}
    return {"name": "envoy.access_loggers.file", "typed_config": config}


def parse_head(head: bytes) -> RequestHead:
    """Decode the first field of a line.

    Raises:
        ValueError: It is malformed.
    """
    number, client, server, direction, subject, scheme, stage, route, protocol, status, method = head.split(b" ", 10)
    connection = Connection(
        int(number), *parse_address(client), *parse_address(server), direction == b"e", _parse_number(subject, 32)
    )
    if client.startswith(b"[") != server.startswith(b"["):
        raise ValueError("the client and server in a line of Envoy's access log have different IP families")
    action, cookie, *_ = route.decode().split(":") if route else (Action.INVALID, "0")
    is_open = stage in _OPEN_STAGES
    return RequestHead(
        connection,
        decode_text(scheme),
        is_open,
        Action(action),
        _parse_number(cookie, 32),
        decode_text(protocol),
        0 if route.endswith(b":") else _parse_number(status or "0", 16),
        decode_text(method),
    )


def parse_line(line: bytes, hidden: Set[str] | None = frozenset()) -> LoggedRequest:
    """Decode a line without its LF.

    Args:
        hidden: Names of the headers to leave out, in lower case; None means all.

    Raises:
        ValueError: The line is incomplete or malformed. The message may quote it, so do not log it.
    """
    first, latency, start, server_name, host, target, *headers, number = line.split(SEPARATOR)
    head = parse_head(first)
    if hidden is None:
        headers, hidden = [], {"host"}
    if int(number) != head.connection.id:
        raise ValueError("a line of Envoy's access log is corrupt: it has parts of two connections")
    # A truncated host may have lost the "@" after its user info.
    if len(host) >= MAX_HOST or "host" in hidden or ":authority" in hidden:
        host = b""
    text = decode_text(target.partition(b"#")[0]) if target.startswith((b"/", b"*")) else ""
    path, _, query = text[:MAX_PATH].partition("?")
    pairs = (decode_text(each).partition(":") for each in headers)
    return LoggedRequest(
        head,
        int(start) * 1000,
        int(latency or 0),
        decode_text(server_name)[:MAX_HOST].lower(),
        decode_text(host.rpartition(b"@")[2])[:MAX_HOST],
        path,
        query,
        tuple((name, value[:MAX_HEADER_VALUE]) for name, _, value in pairs if value and name not in hidden),
        len(text) > MAX_PATH,
    )


def parse_address(text: bytes) -> tuple[str, int]:
    """Return the IP address and port of ``address:port``. Raises ValueError."""
    address, _, port = text.rpartition(b":")
    name = address.strip(b"[]").decode()
    try:
        inet_pton(AF_INET6 if ":" in name else AF_INET, name)
    except OSError:
        raise ValueError(f"{name!r} is not an IP address") from None
    return name, _parse_number(port, 16)


def _parse_number(text: bytes | str, bits: int) -> int:
    if (number := int(text)) >> bits:
        raise ValueError(f"the number {number} in Envoy's access log does not fit into {bits} bits")
    return number


def decode_text(data: bytes) -> str:
    """Return bytes as text, and percent-encode all but printable ASCII."""
    return quote_from_bytes(data, _PRINTABLE) if data.translate(None, _PRINTABLE) else data.decode()
