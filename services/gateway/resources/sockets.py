"""Builds Envoy's listeners, of which a gateway has one for each port, and their filter chains.

Envoy drains a filter chain that changes, and all of them if another field of the listener does. So
these messages only name routes, backends and keys, and never contain them.
"""

import socket
from collections.abc import Sequence
from typing import Final

from cilia.contracts.gateways import GatewayOptions
from cilia.envoy.xds.messages import Message, extension
from cilia.envoy.xds.session import LISTENER
from services.gateway.resources import limits
from services.gateway.resources.encoding import encode, encode_json
from services.gateway.resources.startup import STAT_PREFIX

NO_CLUSTER: Final = "closed"
"""No cluster has this name, so Envoy closes the connection or drops the datagram."""
_DATAGRAM_SIZE: Final = {"max_rx_datagram_size": limits.MAX_DATAGRAM_BYTES}
_KEEPALIVE: Final = (
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, limits.KEEPALIVE["keepalive_time"]),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, limits.KEEPALIVE["keepalive_interval"]),
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, limits.KEEPALIVE["keepalive_probes"]),
)


def port_name(port: int, *, is_udp: bool) -> str:
    """Return the name of a port's Envoy listener."""
    return f"{'udp' if is_udp else 'tcp'}/{port}"


def tcp_listener(port: int, addresses: tuple[str, ...], options: GatewayOptions, *, is_tls: bool) -> bytes:
    """Return a listener, to which filter chains must be appended."""
    kinds = ["proxy_protocol.v3.ProxyProtocol"] if options.expects_proxy_protocol else []
    kinds += ["tls_inspector.v3.TlsInspector"] if is_tls else []
    fields = {
        "listener_filters": [extension(f"filters.listener.{each}") for each in kinds],
        "listener_filters_timeout": limits.HANDSHAKE_TIMEOUT,
        "per_connection_buffer_limit_bytes": limits.BUFFER_BYTES,
        "socket_options": [{"level": level, "name": name, "int_value": value} for level, name, value in _KEEPALIVE],
    }
    return encode_json(LISTENER, _bind(port, addresses, is_udp=False) | fields)


def udp_listener(port: int, addresses: tuple[str, ...]) -> bytes:
    """Return a listener, to which :func:`udp_proxy` must be appended."""
    fields = {"udp_listener_config": {"downstream_socket_config": _DATAGRAM_SIZE}}
    return encode_json(LISTENER, _bind(port, addresses, is_udp=True) | fields)


def udp_proxy(port: int, denied: Sequence[str]) -> bytes:
    """Return the field of a UDP listener that forwards datagrams to the cluster with its own name.

    Args:
        denied: The addresses whose datagrams are dropped.
    """

    def route(cluster: str) -> Message:
        return {"action": extension("filters.udp.udp_proxy.v3.Route", cluster=cluster)}

    matcher: Message = {"on_no_match": route(port_name(port, is_udp=True))}
    if denied:
        source = extension("matching.common_inputs.network.v3.SourceIPInput")
        matcher["matcher_tree"] = {
            "input": source,
            "exact_match_map": {"map": dict.fromkeys(denied, route(NO_CLUSTER))},
        }
    proxy = extension(
        "filters.udp.udp_proxy.v3.UdpProxyConfig",
        stat_prefix=STAT_PREFIX,
        matcher=matcher,
        upstream_socket_config=_DATAGRAM_SIZE,
    )
    return encode_json(LISTENER, {"listener_filters": [proxy]})


def denying_chain(denied: Sequence[str], server_name: str | None) -> bytes:
    """Return a filter chain that closes the connections of some addresses."""
    ranges = [{"address_prefix": each, "prefix_len": {"value": 128 if ":" in each else 32}} for each in denied]
    match = _chain_match(server_name) | {"direct_source_prefix_ranges": ranges}
    return encode(LISTENER, filter_chains=[{"filter_chain_match": match}])


def _chain_match(server_name: str | None) -> Message:
    if server_name is None:
        return {}
    return {"transport_protocol": "tls", "server_names": [server_name] if server_name else []}


def filter_chain(network_filter: Message | None, server_name: str | None, tls: Message | None = None) -> bytes:
    """Return a filter chain as a field of a listener.

    Args:
        network_filter: None closes the connections.
        server_name: A pattern for SNI; None on a port without TLS.
        tls: The transport socket, if the chain terminates TLS.
    """
    chain: Message = {"filters": [network_filter] if network_filter else []}
    if server_name is not None:
        chain["filter_chain_match"] = _chain_match(server_name)
    if tls:
        chain |= {"transport_socket": tls, "transport_socket_connect_timeout": limits.HANDSHAKE_TIMEOUT}
    return encode_json(LISTENER, {"filter_chains": [chain]})


def _bind(port: int, addresses: tuple[str, ...], *, is_udp: bool) -> Message:
    first, *others = (
        {"address": {"socket_address": {"address": each, "port_value": port, "protocol": "UDP" if is_udp else "TCP"}}}
        for each in addresses
    )
    return {"name": port_name(port, is_udp=is_udp), "stat_prefix": STAT_PREFIX, **first, "additional_addresses": others}
