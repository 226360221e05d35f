"""Translates the rules of TCP, TLS and UDP routes."""

from collections.abc import Iterator
from typing import Final

from cilia.contracts.gateway_routes import GatewayRoute, RouteBackend, RouteRule
from cilia.contracts.gateways import PROBE_PORT
from cilia.envoy.xds.messages import FROM_SUPERVISOR, Message, typed
from services.gateway.resources import limits
from services.gateway.resources.clusters import Clusters
from services.gateway.resources.denials import Denials
from services.gateway.resources.encoding import EXTENSION, encode_json
from services.gateway.resources.environment import Endpoint
from services.gateway.resources.sockets import NO_CLUSTER
from services.gateway.resources.startup import STAT_PREFIX

_TCP_PROXY: Final = "filters.network.tcp_proxy.v3.TcpProxy"
_DISCARD: Final = ("127.0.0.1", PROBE_PORT, 1)
"""No listener can have this port, so the kernel drops datagrams to it."""
_TOTAL_WEIGHT: Final = 1_000_000


def tcp_proxy_reference(name: str) -> Message:
    """Return a network filter that is a resource of its own (ECDS), and changes without a drain."""
    discovery = {"config_source": FROM_SUPERVISOR, "type_urls": [typed(_TCP_PROXY)["@type"]]}
    return {"name": name, "config_discovery": discovery}


def tcp_proxy(name: str, rule: RouteRule | None, clusters: Clusters) -> bytes:
    """Return the resource that forwards connections to a rule's backends."""
    shares = [
        {"name": clusters.name(each.upstream) if each.upstream else NO_CLUSTER, "weight": each.weight}
        for each in _weighted(rule)
    ]
    proxy = typed(
        _TCP_PROXY,
        stat_prefix=STAT_PREFIX,
        weighted_clusters={"clusters": shares or [{"name": NO_CLUSTER, "weight": 1}]},
        idle_timeout=limits.STREAM_IDLE_TIMEOUT,
        max_connect_attempts=3,
    )
    return encode_json(EXTENSION, {"name": name, "typed_config": proxy})


def udp_endpoints(rule: RouteRule | None, clusters: Clusters) -> Iterator[Endpoint]:
    """Yield the endpoints of all backends of a rule, because Envoy's UDP proxy has one cluster."""
    backends = _weighted(rule)
    total = sum(each.weight for each in backends)
    for backend in backends:
        endpoints = (clusters.endpoints(backend.upstream) if backend.upstream else ()) or [_DISCARD]
        divisor = total * sum(weight for _, _, weight in endpoints)
        for address, port, weight in endpoints:
            yield address, port, max(1, _TOTAL_WEIGHT * backend.weight * weight // divisor)


def denied_clients(route: GatewayRoute | None, denials: Denials) -> list[str]:
    """Return the addresses that are denied any backend of a route."""
    backends = _weighted(route.rules[0] if route else None)
    return denials.denied_clients(each.upstream for each in backends if each.upstream)


def _weighted(rule: RouteRule | None) -> list[RouteBackend]:
    return [each for each in rule.backends if each.weight] if rule and not rule.problem else []
