"""Buffers and timeouts, after Envoy's "Configuring Envoy as an edge proxy"."""

from typing import Final

BUFFER_BYTES: Final = 32 << 10
MAX_HEADERS: Final = 256
MAX_HEADER_KIB: Final = 96
"""A Kerberos ticket can take 64 KiB."""
MAX_DATAGRAM_BYTES: Final = 9216
HTTP2: Final = {
    "max_concurrent_streams": 100,
    "initial_stream_window_size": 256 << 10,  # the most that an upload carries in one round trip
    "initial_connection_window_size": 1 << 20,
}
HANDSHAKE_TIMEOUT: Final = "15s"
HEADERS_TIMEOUT: Final = "30s"
CONNECTION_IDLE_TIMEOUT: Final = "620s"
"""For a client without requests. Load balancers in front reuse a connection for up to 600 s."""
STREAM_IDLE_TIMEOUT: Final = f"{7 * 24 * 3600}s"
"""For silent WebSockets, streams and TCP connections. Keepalive probes find dead peers much sooner.
It is finite because an overloaded Envoy can only shorten a timeout that exists.
"""
KEEPALIVE: Final = {"keepalive_time": 60, "keepalive_interval": 10, "keepalive_probes": 6}
