"""Builds the TCP and HTTP options that keep Envoy transparent to both the client and the server."""

import socket
from typing import Final

from services.proxy.resources.messages import NEVER, Message, extension

MAX_HEADER_KIB: Final = 1024
MAX_HEADERS: Final = 10_000
BUFFER_BYTES: Final = 1 << 20


def socket_option(level: int, name: int, value: int) -> Message:
    """Return an option that Envoy sets before it binds a socket."""
    return {"level": level, "name": name, "int_value": value}


KEEPALIVE: Final = [
    socket_option(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    socket_option(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 60),
    socket_option(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 10),
    socket_option(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 6),
]
"""Without timeouts, only these probes end the connections of a deleted pod."""

HTTP: Final[Message] = {"idle_timeout": NEVER, "max_headers_count": MAX_HEADERS}
HTTP1: Final[Message] = {
    "enable_trailers": True,
    "header_key_format": {
        "stateful_formatter": extension(
            "http.header_formatters.preserve_case.v3.PreserveCaseFormatterConfig", forward_reason_phrase=True
        )
    },
}
HTTP2: Final[Message] = {"initial_stream_window_size": BUFFER_BYTES, "max_concurrent_streams": 10_000}
