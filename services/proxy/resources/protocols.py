"""Builds the TCP and HTTP options that keep Envoy transparent to both the client and the server."""

import socket
from typing import Final

from cilia.envoy.xds.messages import NO_TIMEOUT, Message, extension

MAX_HEADER_KIB: Final = 128
"""Maximum size in KiB of the headers of a request or a response. A Kerberos ticket can take 64."""
MAX_HEADERS: Final = 1000
HEADER_SECONDS: Final = 300
"""Time from the first byte of a request to the end of its headers."""
BUFFER_BYTES: Final = 32 << 10
"""Envoy stops reading from one end when this much waits for the other. It is not TCP's window."""
STREAM_WINDOW_BYTES: Final = 256 << 10
"""Buffer of an HTTP/2 stream, and also the most that the stream carries in one round trip."""
OTHER_UPGRADES: Final = ("spdy/3.1", "tcp")
"""The streams of Kubernetes' and Docker's APIs. Their clients cannot fall back to HTTP."""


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

HTTP: Final[Message] = {"idle_timeout": NO_TIMEOUT, "max_headers_count": MAX_HEADERS}
HTTP1: Final[Message] = {
    "enable_trailers": True,
    "header_key_format": {
        "stateful_formatter": extension(
            "http.header_formatters.preserve_case.v3.PreserveCaseFormatterConfig", forward_reason_phrase=True
        )
    },
}
HTTP2: Final[Message] = {"initial_stream_window_size": STREAM_WINDOW_BYTES, "max_concurrent_streams": 1024}
