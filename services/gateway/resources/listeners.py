"""Keeps the routes of each listener of a gateway, and builds its filter chains and resources."""

from abc import ABC, abstractmethod
from dataclasses import dataclass, field
from functools import cached_property

from cilia.contracts.gateway_routes import BackendProtocol, GatewayRoute
from cilia.contracts.gateways import GatewayListener, GatewayOptions, ListenerProtocol
from cilia.envoy.xds.messages import Message
from cilia.envoy.xds.session import ROUTES, Key
from cilia.model.gateway.matching.decision import HTTP_PROTOCOLS, TLS_PROTOCOLS
from cilia.model.gateway.matching.hosts import best_pattern
from cilia.model.gateway.matching.order import route_rank
from services.gateway.resources import streams, tls
from services.gateway.resources.clusters import Clusters, cluster_resources
from services.gateway.resources.connection_manager import connection_manager
from services.gateway.resources.denials import Denials
from services.gateway.resources.encoding import EXTENSION
from services.gateway.resources.environment import Environment
from services.gateway.resources.hosts import Hosts, misdirected_host, route_table
from services.gateway.resources.routes import route_entries
from services.gateway.resources.sockets import denying_chain, filter_chain, port_name, udp_proxy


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
            endpoints = streams.udp_endpoints(route.rules[0] if route else None, self._context.clusters)
            proxy = udp_proxy(self.spec.port, streams.denied_clients(route, self._context.denials))
            return proxy, cluster_resources(port_name(self.spec.port, is_udp=True), BackendProtocol.UDP, endpoints)
        self._built = {each: self._built.get(each) or self._build_host(*each) for each in sorted(winners.items())}
        built = self._built.values()
        chains = [chain for chain, _, _ in built]
        for host, route in self._built:
            if denied := streams.denied_clients(route, self._context.denials):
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
        proxy = streams.tcp_proxy(name, route.rules[0] if route else None, self._context.clusters)
        return self._chain(streams.tcp_proxy_reference(name), host), (EXTENSION, name), proxy


def make_listener(part: str, spec: GatewayListener, context: Context) -> Listener:
    """Return a listener without routes."""
    return (_HttpListener if spec.protocol in HTTP_PROTOCOLS else _StreamListener)(part, spec, context)
