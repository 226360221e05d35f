"""Builds Envoy's clusters, which configure its upstream connections to the original servers."""

import socket
from typing import Final

from cilia.envoy.xds.messages import Message, Resources, typed
from cilia.envoy.xds.session import CLUSTER
from services.proxy.resources import protocols

PLAIN_HTTP: Final = "http"
CLOSED: Final = "closed"
"""A cluster without hosts. A connection that is sent there is logged and closed."""
VERDICT_FORMAT: Final = "%CLUSTER_METADATA(cilia:verdict)%"
_IP_BIND_ADDRESS_NO_PORT: Final = 24
"""Defers the choice of a port to connect(2), which can reuse a port for another server."""
_OPTIONS: Final = "upstreams.http.v3.HttpProtocolOptions"
_NO_LIMITS: Final = dict.fromkeys(("max_connections", "max_pending_requests", "max_requests"), (1 << 32) - 1)


def shared_resources() -> Resources:
    """Return the resources that every listener needs."""
    closed = {"name": CLOSED, "type": "STATIC"}
    return {CLUSTER: {PLAIN_HTTP: http_cluster(PLAIN_HTTP), CLOSED: closed}}


def http_cluster(name: str, transport: Message | None = None) -> Message:
    """Return a cluster that speaks the client's version of HTTP.

    Each client connection has its own connection to the server, and the preloaded library ends the
    two together.
    """
    limits = {"max_response_headers_kb": protocols.MAX_HEADER_KIB}
    options = typed(
        _OPTIONS,
        common_http_protocol_options=protocols.HTTP | limits,
        use_downstream_protocol_config={
            "http_protocol_options": protocols.HTTP1,
            "http2_protocol_options": protocols.HTTP2,
        },
    )
    if transport:  # Host is the server's name, unless the filter chain has set one.
        options["upstream_http_protocol_options"] = {"auto_sni": True, "auto_san_validation": True}
    # Both values mean the default. They tell the library that the socket carries HTTP, and how.
    paired = protocols.socket_option(socket.SOL_SOCKET, socket.SO_RCVLOWAT, 0 if transport else 1)
    return _cluster(name, transport, paired) | {
        "connection_pool_per_downstream_connection": True,
        "typed_extension_protocol_options": {f"envoy.extensions.{_OPTIONS}": options},
    }


def tcp_cluster(name: str, verdict: str, transport: Message | None = None) -> Message:
    """Return a cluster whose connections are logged with a verdict."""
    return _cluster(name, transport) | {"metadata": {"filter_metadata": {"cilia": {"verdict": verdict}}}}


def _cluster(name: str, transport: Message | None, *options: Message) -> Message:
    late_port = protocols.socket_option(socket.IPPROTO_IP, _IP_BIND_ADDRESS_NO_PORT, 1)
    return {
        "name": name,
        "type": "ORIGINAL_DST",
        "lb_policy": "CLUSTER_PROVIDED",
        "connect_timeout": "130s",  # as long as Linux repeats a SYN
        "per_connection_buffer_limit_bytes": protocols.BUFFER_BYTES,
        "cleanup_interval": "60s",
        "circuit_breakers": {"thresholds": [_NO_LIMITS]},
        "upstream_bind_config": {
            "source_address": {"address": "0.0.0.0", "port_value": 0},  # original_src replaces it
            "socket_options": [late_port, *protocols.KEEPALIVE, *options],
        },
        **({"transport_socket": transport} if transport else {}),
    }
