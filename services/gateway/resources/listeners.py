"""Keeps the routes of each listener of a gateway, and builds its filter chains and resources."""

from abc import ABC, abstractmethod
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import cached_property
from typing import Final

from cilia.contracts.gateway_denials import listener_name
from cilia.contracts.gateway_routes import BackendProtocol, GatewayRoute, RouteBackend, RouteRule
from cilia.contracts.gateways import PROBE_PORT, GatewayListener, GatewayOptions, ListenerProtocol
from cilia.envoy.xds.messages import FROM_SUPERVISOR, Message, extension, typed
from cilia.envoy.xds.session import ROUTES, Key
from cilia.model.gateway.matching.decision import HTTP_PROTOCOLS, TLS_PROTOCOLS
from cilia.model.gateway.matching.hosts import best_pattern
from cilia.model.gateway.matching.order import route_rank
from cilia.model.gateway.matching.paths import HIDDEN_PARENT
from services.gateway.resources import limits, tls
from services.gateway.resources.clusters import Clusters, cluster_resources
from services.gateway.resources.denials import DENIAL_FILTER, Denials
from services.gateway.resources.encoding import EXTENSION, encode_json
from services.gateway.resources.environment import Endpoint, Environment
from services.gateway.resources.filters import CORS_FILTER, GRPC_WEB_FILTER
from services.gateway.resources.header_guard import HEADER_GUARD
from services.gateway.resources.hosts import Hosts, misdirected_host, route_table
from services.gateway.resources.retries import IDEMPOTENT_METHODS, NO_RETRY_RESET
from services.gateway.resources.routes import route_entries
from services.gateway.resources.sockets import NO_CLUSTER, denying_chain, filter_chain, port_name, udp_proxy
from services.gateway.resources.startup import STAT_PREFIX

_ENVOY_HEADERS: Final = "x-envoy-.*"
_FORWARDED_HEADERS: Final = "x-forwarded-.*|x-real-ip|forwarded"
_HEADER_INPUT: Final = "type.googleapis.com/envoy.type.matcher.v3.HttpRequestHeaderMatchInput"
_REJECT: Final = extension(
    "filters.http.fault.v3.HTTPFault", abort={"http_status": 400, "percentage": {"numerator": 100}}
)
_ROUTER: Final = extension("filters.http.router.v3.Router", suppress_envoy_headers=True, dynamic_stats=False)
_HTTP1: Final = {
    "accept_http_10": True,
    "default_host_for_http_10": "invalid",  # Health checks of load balancers often name no host.
    "allow_custom_methods": True,
    "ignore_http_11_upgrade": [{"prefix": "TLS/", "ignore_case": True}],  # Apache HttpClient offers this by default.
}
_TCP_PROXY: Final = "filters.network.tcp_proxy.v3.TcpProxy"
_DISCARD: Final = ("127.0.0.1", PROBE_PORT, 1)
"""No listener can have this port, so the kernel drops datagrams to it."""
_TOTAL_WEIGHT: Final = 1_000_000


@dataclass(frozen=True, slots=True)
class Context:
    """The state that all listeners of a gateway share."""

    environment: Environment
    clusters: Clusters
    key_pairs: tls.KeyPairs
    options: GatewayOptions
    denials: Denials = field(default_factory=Denials)

    def connection_manager(self, table: str, *, verifies_clients: bool = False) -> Message:
        """Return the network filter that serves a route table."""
        return connection_manager(table, self.options, self.environment, verifies_clients=verifies_clients)


class Listener(ABC):
    """One listener. It is replaced when its part changes.

    Attributes:
        name: Start of its resources' names. It survives a change of the listener's own name.
        foreign: The host names of other listeners that this one must not serve.
        piece: Its filter chains; for plain HTTP its virtual hosts, and for UDP its proxy.
            :meth:`build` sets it.
    """

    def __init__(self, part: str, spec: GatewayListener, context: Context) -> None:
        self.part = part
        self.spec = spec
        self.name = f"{spec.protocol.lower()}/{spec.port}/{spec.hostname or '*'}"
        self.foreign: frozenset[str] = frozenset()
        self.piece = b""
        self._context = context

    def set_foreign(self, patterns: frozenset[str]) -> None:
        """Replace :attr:`foreign`."""
        self.foreign = patterns

    @abstractmethod
    def put_route(self, part: str, route: GatewayRoute | None) -> None:
        """Add, replace or remove a route."""

    @property
    def problem(self) -> str:
        """Return why a listener that the resolver accepted serves nothing; empty if it serves."""
        if self.spec.is_closed:
            return ""
        if self.spec.protocol is ListenerProtocol.HTTPS and not self.spec.certificates:
            return "the listener has no certificate"
        return self._context.key_pairs.problem(self.spec.certificates)

    def build(self) -> dict[Key, bytes]:
        """Update :attr:`piece`, and return the resources that it names."""
        if self.spec.protocol in TLS_PROTOCOLS and (self.spec.is_closed or self.problem):
            # A chain that waited for a secret would keep the whole port from opening or changing.
            self.piece = filter_chain(None, self.spec.hostname)
            return {}
        self.piece, resources = self._build()
        keys = self._context.key_pairs.resources(self.name, self.spec.certificates)
        return resources | keys | tls.client_authorities(self.name, self.spec)

    @abstractmethod
    def _build(self) -> tuple[bytes, dict[Key, bytes]]: ...

    def _hostnames(self, route: GatewayRoute) -> set[str]:
        own = [each for each in route.attachments if each.listener == self.part and not self.spec.is_closed]
        return {name for each in own for name in each.hostnames or ("",)}

    def _chain(self, network_filter: Message, hostname: str) -> bytes:
        socket = tls.terminate(self.name, self.spec) if self.spec.certificates else None
        return filter_chain(network_filter, hostname if self.spec.protocol in TLS_PROTOCOLS else None, socket)


class _HttpListener(Listener):
    def __init__(self, part: str, spec: GatewayListener, context: Context) -> None:
        super().__init__(part, spec, context)
        self._hosts = Hosts(spec.hostname)

    def set_foreign(self, patterns: frozenset[str]) -> None:
        super().set_foreign(patterns)
        self._hosts.set_foreign(patterns)

    def put_route(self, part: str, route: GatewayRoute | None) -> None:
        self._hosts.remove(part)
        if route:
            entries = list(route_entries(part, route, self.spec, self._context.clusters, self._context.denials))
            self._hosts.add(part, route, self._hostnames(route), entries)

    def _build(self) -> tuple[bytes, dict[Key, bytes]]:
        hosts = self._hosts.serialise()
        if self.spec.protocol is ListenerProtocol.HTTP:
            return hosts, {}
        table = route_table(self._table, [hosts, misdirected_host(self.foreign)])
        return self._https_chain, {(ROUTES, self._table): table}

    @property
    def _table(self) -> str:
        """Connections from before client certificates were required must not share the table."""
        return f"{self.name}/verified" if tls.verifies_clients(self.spec) else self.name

    @cached_property
    def _https_chain(self) -> bytes:
        manager = self._context.connection_manager(self._table, verifies_clients=tls.verifies_clients(self.spec))
        return self._chain(manager, self.spec.hostname)


class _StreamListener(Listener):
    """A TCP, TLS or UDP listener. The oldest route of each host name takes all its traffic."""

    def __init__(self, part: str, spec: GatewayListener, context: Context) -> None:
        super().__init__(part, spec, context)
        self._routes: dict[str, GatewayRoute] = {}
        self._built: dict[tuple[str, GatewayRoute | None], tuple[bytes, Key, bytes]] = {}

    def put_route(self, part: str, route: GatewayRoute | None) -> None:
        self._routes.pop(part, None)
        if route and route.rules:
            self._routes[part] = route

    def _build(self) -> tuple[bytes, dict[Key, bytes]]:
        winners = self._winners()
        if self.spec.protocol is ListenerProtocol.UDP:
            route = winners[self.spec.hostname]
            endpoints = udp_endpoints(route.rules[0] if route else None, self._context.clusters)
            proxy = udp_proxy(self.spec.port, denied_clients(route, self.spec, self._context.denials))
            return proxy, cluster_resources(port_name(self.spec.port, is_udp=True), BackendProtocol.UDP, endpoints)
        self._built = {each: self._built.get(each) or self._build_host(*each) for each in sorted(winners.items())}
        built = self._built.values()
        chains = [chain for chain, _, _ in built]
        for host, route in self._built:
            if denied := denied_clients(route, self.spec, self._context.denials):
                chains.append(denying_chain(denied, host if self.spec.protocol in TLS_PROTOCOLS else None))
        return b"".join(chains), {key: proxy for _, key, proxy in built}

    def _winners(self) -> dict[str, GatewayRoute | None]:
        own, listeners = self.spec.hostname, self.foreign | {self.spec.hostname}
        best: dict[str, GatewayRoute] = {}
        for *_, route in sorted(
            (each.is_fallback, route_rank(each), part, each) for part, each in self._routes.items()
        ):
            for host in self._hostnames(route):
                best.setdefault(host, route)
        owned = {host: route for host, route in best.items() if best_pattern(host, listeners) == own}
        return {own: best.get(""), **owned}

    def _build_host(self, host: str, route: GatewayRoute | None) -> tuple[bytes, Key, bytes]:
        name = f"{self.name}/{host or '*'}"
        proxy = tcp_proxy(name, route.rules[0] if route else None, self._context.clusters)
        return self._chain(tcp_proxy_reference(name), host), (EXTENSION, name), proxy


def make_listener(part: str, spec: GatewayListener, context: Context) -> Listener:
    """Return a listener without routes."""
    return (_HttpListener if spec.protocol in HTTP_PROTOCOLS else _StreamListener)(part, spec, context)


def connection_manager(
    table: str, options: GatewayOptions, environment: Environment, *, verifies_clients: bool
) -> Message:
    """Return the network filter that serves a route table."""
    return extension(
        "filters.network.http_connection_manager.v3.HttpConnectionManager",
        stat_prefix=STAT_PREFIX,
        rds={"route_config_name": table, "config_source": FROM_SUPERVISOR},
        http_filters=[_special_cases(), HEADER_GUARD, CORS_FILTER, GRPC_WEB_FILTER, DENIAL_FILTER, _ROUTER],
        upgrade_configs=[{"upgrade_type": each} for each in environment.upgrades],
        use_remote_address=True,
        xff_num_trusted_hops=options.trusted_hops,
        early_header_mutation_extensions=[_remove_untrusted_headers(options)],
        forward_client_cert_details="SANITIZE_SET" if verifies_clients else "SANITIZE",
        set_current_client_cert_details={"subject": True, "dns": True, "uri": True},
        server_header_transformation="PASS_THROUGH",
        normalize_path=True,
        merge_slashes=True,
        path_with_escaped_slashes_action="KEEP_UNCHANGED",
        strip_trailing_host_dot=True,
        max_request_headers_kb=limits.MAX_HEADER_KIB,
        request_headers_timeout=limits.HEADERS_TIMEOUT,
        stream_idle_timeout=limits.STREAM_IDLE_TIMEOUT,
        stream_flush_timeout=limits.CONNECTION_IDLE_TIMEOUT,
        common_http_protocol_options={
            "idle_timeout": limits.CONNECTION_IDLE_TIMEOUT,
            "max_headers_count": limits.MAX_HEADERS,
        },
        http_protocol_options=_HTTP1,
        http2_protocol_options=limits.HTTP2,
        **environment.log_fields,
    )


def _special_cases() -> Message:
    """Return a filter that rejects hidden parent segments, and marks requests as not idempotent.

    It creates a filter only for such a request, because each filter costs about 4% of Envoy's time.
    """

    def header(name: str, **matcher: object) -> Message:
        source = {"name": name, "typed_config": {"@type": _HEADER_INPUT, "header_name": name}}
        return {"single_predicate": {"input": source, "value_match": matcher}}

    def run(http_filter: Message, **predicate: Message) -> Message:
        action = extension("filters.http.composite.v3.ExecuteFilterAction", typed_config=http_filter)
        return {"predicate": predicate, "on_match": {"action": action}}

    expression = {"google_re2": {}, "regex": HIDDEN_PARENT + r"\C*"}  # \C also matches bytes that are not UTF-8.
    methods = [header(":method", exact=each) for each in IDEMPOTENT_METHODS]
    cases = [
        run(
            _REJECT, and_matcher={"predicate": [header(":path", contains=".."), header(":path", safe_regex=expression)]}
        ),
        run(NO_RETRY_RESET, not_matcher={"or_matcher": {"predicate": methods}}),
    ]
    return extension(
        "common.matching.v3.ExtensionWithMatcher",
        extension_config=extension("filters.http.composite.v3.Composite"),
        xds_matcher={"matcher_list": {"matchers": cases}},
    )


def _remove_untrusted_headers(options: GatewayOptions) -> Message:
    names = _ENVOY_HEADERS if options.trusted_hops else f"{_ENVOY_HEADERS}|{_FORWARDED_HEADERS}"
    matcher = {"safe_regex": {"regex": names.replace("-", "[-_]")}}  # CGI and WSGI do not tell the two apart.
    kind = "http.early_header_mutation.header_mutation.v3.HeaderMutation"
    return extension(kind, mutations=[{"remove_on_match": {"key_matcher": matcher}}])


# Translates the rules of TCP, TLS and UDP routes.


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


def denied_clients(route: GatewayRoute | None, listener: GatewayListener, denials: Denials) -> list[str]:
    """Return the addresses that are denied any backend of a route."""
    backends = _weighted(route.rules[0] if route else None)
    port = listener_name(listener.port, is_udp=listener.protocol is ListenerProtocol.UDP)
    return denials.denied_clients((each.upstream for each in backends if each.upstream), port)


def _weighted(rule: RouteRule | None) -> list[RouteBackend]:
    return [each for each in rule.backends if each.weight] if rule and not rule.problem else []
