"""Builds a cluster and its endpoints for each upstream that a route uses.

A cluster never changes under its name, because Envoy would drop its connections and wait for its
endpoints again.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import Final, NamedTuple

from cilia.contracts.gateway_routes import BackendProtocol, GatewayRoute, Upstream
from cilia.envoy.xds.messages import FROM_SUPERVISOR, Message, digest, typed
from cilia.envoy.xds.session import CLUSTER, ENDPOINTS, Key
from services.gateway.resources import limits
from services.gateway.resources.encoding import Output, encode, encode_json
from services.gateway.resources.environment import Endpoint, Environment, ServicePort
from services.gateway.resources.retries import DEFAULT_POLICY
from services.gateway.resources.tls import originate

_UNLIMITED: Final = 1 << 30
"""The overload manager bounds the load. Envoy's defaults would refuse the 1,025th WebSocket."""
_MAX_UDP_SESSIONS: Final = 16_384
"""Each session takes a socket and an ephemeral port, and no other limit counts them."""
_HTTP1_IDLE_TIMEOUT: Final = "1.500s"
"""A POST that crosses the backend's close cannot be repeated, so the gateway must close first.
Gunicorn closes after 2 s; Node.js, Uvicorn and Apache after 5 s.
"""
_HTTP_OPTIONS: Final = "upstreams.http.v3.HttpProtocolOptions"


class _Target(NamedTuple):
    """The identity of a cluster."""

    upstream: Upstream
    has_own_retries: bool = False
    """Its rules have a retry policy, which that of a cluster would override."""


class Clusters:
    """The upstreams in use, and the backends of all Services.

    Attributes:
        is_mutual: The gateway presents a certificate. After a change, put all routes again.
    """

    def __init__(self, environment: Environment, output: Output) -> None:
        self.is_mutual = False
        self._environment = environment
        self._output = output
        self._backends: dict[ServicePort, Sequence[Endpoint]] = {}
        self._users: dict[ServicePort, dict[_Target, set[str]]] = {}
        self._dirty: set[_Target] = set()

    def name(self, upstream: Upstream, has_own_retries: bool = False) -> str:
        """Return the name of an upstream's cluster."""
        name = f"{upstream.service}:{upstream.port}/{upstream.protocol}" + "/retry" * has_own_retries
        return f"{name}/{digest(upstream.tls, self.is_mutual)}" if upstream.tls else name

    def endpoints(self, upstream: Upstream) -> Sequence[Endpoint]:
        """Return the backends that take an upstream's traffic."""
        return self._backends.get(_service_port(upstream), ())

    def put_backends(self, port: ServicePort, endpoints: Sequence[Endpoint] | None) -> None:
        """Replace the backends of a Service's port."""
        self._backends.pop(port, None)
        if weighted := [each for each in endpoints or () if each[2]]:
            self._backends[port] = weighted
        self._dirty.update(self._users.get(port, ()))

    def put_route(self, part: str, old: GatewayRoute | None, new: GatewayRoute | None) -> None:
        """Record the upstreams of a route that was added, changed or removed."""
        for target in _targets(old):
            self._users[_service_port(target.upstream)][target].discard(part)
            self._dirty.add(target)
        for target in _targets(new):
            self._users.setdefault(_service_port(target.upstream), {}).setdefault(target, set()).add(part)
            self._dirty.add(target)

    def flush(self) -> None:
        """Write the resources that changed."""
        dirty, self._dirty = self._dirty, set()
        for target in dirty:
            users = self._users[_service_port(target.upstream)]
            self._output.replace(target, self._resources(target) if users[target] else {})
            if not users[target]:
                del users[target]
            if not users:
                del self._users[_service_port(target.upstream)]

    def _resources(self, target: _Target) -> dict[Key, bytes]:
        name, upstream = self.name(*target), target.upstream
        resources = cluster_resources(name, upstream.protocol, self.endpoints(upstream), target.has_own_retries)
        if upstream.tls:
            system = self._environment.system_authorities
            socket = originate(upstream.tls, system_authorities=system, is_mutual=self.is_mutual)
            resources[CLUSTER, name] += encode_json(CLUSTER, {"transport_socket": socket})
        return resources


def cluster_resources(
    name: str, protocol: BackendProtocol, endpoints: Iterable[Endpoint], has_own_retries: bool = False
) -> dict[Key, bytes]:
    """Return a cluster without TLS, and its endpoints."""
    weights: Counter[tuple[str, int]] = Counter()
    for address, port, weight in endpoints:
        weights[address, port] += weight
    members = [
        {
            "endpoint": {"address": {"socket_address": {"address": address, "port_value": port}}},
            "load_balancing_weight": {"value": weight},
        }
        for (address, port), weight in sorted(weights.items())
    ]
    return {
        (CLUSTER, name): encode(CLUSTER, name=name) + _template(protocol, has_own_retries),
        (ENDPOINTS, name): encode(ENDPOINTS, cluster_name=name, endpoints=[{"lb_endpoints": members}]),
    }


def _service_port(upstream: Upstream) -> ServicePort:
    return upstream.service, upstream.port, upstream.protocol is BackendProtocol.UDP


def _targets(route: GatewayRoute | None) -> Iterator[_Target]:
    """Yield the upstreams that need a cluster. UDP backends join their listener's cluster."""
    for rule in route.rules if route else ():
        for backend in rule.backends:
            if backend.upstream and backend.upstream.protocol is not BackendProtocol.UDP:
                yield _Target(backend.upstream, bool(rule.retry))
        for filters in (rule.filters, *(each.filters for each in rule.backends if each.filters)):
            yield from (_Target(mirror.upstream) for mirror in filters.mirrors)


@cache
def _template(protocol: BackendProtocol, has_own_retries: bool) -> bytes:
    limit = _MAX_UDP_SESSIONS if protocol is BackendProtocol.UDP else _UNLIMITED
    thresholds = dict.fromkeys(("max_connections", "max_pending_requests", "max_requests", "max_retries"), limit)
    cluster: Message = {
        "type": "EDS",
        "eds_cluster_config": {"eds_config": FROM_SUPERVISOR},
        "connect_timeout": "4s",  # enough for two lost SYNs
        "per_connection_buffer_limit_bytes": limits.BUFFER_BYTES,
        "circuit_breakers": {"thresholds": [thresholds]},
        "common_lb_config": {"update_merge_window": "0s"},  # Otherwise new weights apply a second late.
    }
    if protocol is not BackendProtocol.UDP:
        cluster["upstream_connection_options"] = {"tcp_keepalive": limits.KEEPALIVE}
    if protocol in (BackendProtocol.HTTP1, BackendProtocol.HTTP2):
        cluster["typed_extension_protocol_options"] = {
            f"envoy.extensions.{_HTTP_OPTIONS}": _http_options(protocol, has_own_retries)
        }
    return encode_json(CLUSTER, cluster)


def _http_options(protocol: BackendProtocol, has_own_retries: bool) -> Message:
    is_http2 = protocol is BackendProtocol.HTTP2
    # Clients share a connection, so the stalled streams of some must not use up its window.
    http2 = limits.HTTP2 | {"initial_connection_window_size": 32 << 20}
    return typed(
        _HTTP_OPTIONS,
        explicit_http_config={"http2_protocol_options": http2} if is_http2 else {"http_protocol_options": {}},
        common_http_protocol_options={
            "idle_timeout": "60s" if is_http2 else _HTTP1_IDLE_TIMEOUT,
            "max_headers_count": limits.MAX_HEADERS,
        },
        retry_policy=None if has_own_retries else DEFAULT_POLICY,
    )
