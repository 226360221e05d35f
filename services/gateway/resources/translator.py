"""Translates a gateway incrementally. The same input gives the same bytes in any order."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from cilia.contracts.gateway_routes import GatewayRoute
from cilia.contracts.gateways import GatewayListener, GatewayOptions, ListenerProtocol
from cilia.envoy.gateway_link import DeniedBackends, upstreams_of
from cilia.envoy.xds.session import LISTENER, ROUTES, Key
from cilia.model.gateway.matching.decision import HTTP_PROTOCOLS, TLS_PROTOCOLS, Part
from cilia.model.gateway.matching.hosts import covering_patterns, misdirects_all_hosts
from services.gateway.resources.checks import check_route
from services.gateway.resources.clusters import Clusters
from services.gateway.resources.encoding import Output
from services.gateway.resources.environment import Endpoint, Environment, ServicePort
from services.gateway.resources.hosts import route_table
from services.gateway.resources.listeners import Context, Listener, make_listener
from services.gateway.resources.sockets import filter_chain, port_name, tcp_listener, udp_listener
from services.gateway.resources.tls import CLIENT_CERTIFICATE, KeyPairs

_OPTIONS: Final = ""
"""Name of the part with the gateway's options."""


class Translator:
    """The resources of one gateway.

    Attributes:
        resources: By type URL and name. They contain private keys, so never log them.
    """

    def __init__(self, environment: Environment) -> None:
        self._output = Output()
        self.resources = self._output.resources
        self._context = Context(environment, Clusters(environment, self._output), KeyPairs(), GatewayOptions(""))
        self._routes: dict[str, GatewayRoute] = {}
        self._attached: dict[str, set[str]] = {}
        """A listener's part -> the parts of its routes. The listener may not have arrived yet."""
        self._ports: dict[tuple[int, bool], Port] = {}
        self._port_of: dict[str, Port] = {}
        self._refused: dict[str, str] = {}

    @property
    def refused(self) -> dict[str, str]:
        """Return the reason for each part that is not served as it asks."""
        return self._refused | {part: reason for port in self._ports.values() for part, reason in port.refused.items()}

    def update(
        self,
        parts: Mapping[str, Part | None] | None = None,
        backends: Mapping[ServicePort, Sequence[Endpoint] | None] | None = None,
        secrets: Mapping[str, dict[str, bytes] | None] | None = None,
    ) -> set[Key]:
        """Apply changes, in which None removes. Return the keys that changed or were removed."""
        parts = parts or {}
        if secrets:
            for name, items in secrets.items():
                self._context.key_pairs.put(name, items)
            self._touch(lambda listener: any(each in secrets for each in listener.certificates))
        if backends:
            for service_port, endpoints in backends.items():
                self._context.clusters.put_backends(service_port, endpoints)
            if any(is_udp for _, _, is_udp in backends):
                self._touch(lambda listener: listener.protocol is ListenerProtocol.UDP)
        options = parts.get(_OPTIONS, self._context.options)
        self._put_options(options if isinstance(options, GatewayOptions) else GatewayOptions(""))
        for name, part in parts.items():
            if name != _OPTIONS:
                self._put_listener(name, part if isinstance(part, GatewayListener) else None)
                route, problem = check_route(part) if isinstance(part, GatewayRoute) else (None, "")
                self._put_route(name, route)
                self._report(name, problem)
        self._context.clusters.flush()
        for port in self._ports.values():
            port.flush(self._context)
        self._ports = {key: port for key, port in self._ports.items() if port.listeners}
        return self._output.take_changes()

    def put_denials(self, groups: Mapping[str, DeniedBackends | None], clients: Mapping[str, str | None]) -> None:
        """Apply changes of the denied clients. The next :meth:`update` returns their resources."""
        denials = self._context.denials
        before = {name: denials.guarded(upstreams_of(route)) for name, route in self._routes.items() if groups}
        denials.put_groups(groups)
        denials.put_clients(clients)
        for name, guarded in before.items():
            if guarded != denials.guarded(upstreams_of(route := self._routes[name])):
                self._attach(name, route, _listeners_of(route))
        if groups or clients:
            self._touch(lambda listener: listener.protocol not in HTTP_PROTOCOLS)

    def _put_options(self, options: GatewayOptions) -> None:
        context = self._context
        names = [options.client_certificate] if options.client_certificate else []
        certificate = context.key_pairs.resources(CLIENT_CERTIFICATE, names)
        self._output.replace(CLIENT_CERTIFICATE, certificate)
        self._report(_OPTIONS, context.key_pairs.problem(names))
        if (options, bool(certificate)) == (context.options, context.clusters.is_mutual):
            return
        self._context = replace(context, options=options)
        context.clusters.is_mutual = bool(certificate)
        for name, route in self._routes.items():
            context.clusters.put_route(name, route, route)
        for name, port in list(self._port_of.items()):
            self._put_listener(name, port.listeners[name].spec)

    def _put_listener(self, name: str, spec: GatewayListener | None) -> None:
        if old := self._port_of.pop(name, None):
            old.put(name, None)
        if spec is None:
            return
        listener = make_listener(name, spec, self._context)
        for part in self._attached.get(name, ()):
            listener.put_route(part, self._routes[part])
        is_udp = spec.protocol is ListenerProtocol.UDP
        port = self._ports.setdefault((spec.port, is_udp), Port(spec.port, self._output, is_udp=is_udp))
        port.put(name, listener)
        self._port_of[name] = port

    def _put_route(self, name: str, route: GatewayRoute | None) -> None:
        old = self._routes.pop(name, None)
        if route:
            self._routes[name] = route
        if route == old:
            return
        self._context.clusters.put_route(name, old, route)
        before, after = _listeners_of(old), _listeners_of(route)
        for listener in after:
            self._attached.setdefault(listener, set()).add(name)
        for listener in before - after:
            self._attached[listener].remove(name)
            if not self._attached[listener]:
                del self._attached[listener]
        self._attach(name, None, before - after)
        self._attach(name, route, after)

    def _attach(self, name: str, route: GatewayRoute | None, listeners: Iterable[str]) -> None:
        for listener in listeners:
            if port := self._port_of.get(listener):
                port.listeners[listener].put_route(name, route)
                port.touch(port.listeners[listener])

    def _touch(self, is_affected: Callable[[GatewayListener], bool]) -> None:
        for name, port in self._port_of.items():
            if is_affected(port.listeners[name].spec):
                port.touch(port.listeners[name])

    def _report(self, part: str, problem: str) -> None:
        self._refused.pop(part, None)
        if problem:
            self._refused[part] = problem


def _listeners_of(route: GatewayRoute | None) -> set[str]:
    return {each.listener for each in route.attachments} if route else set()


class Port:
    """The listeners of one TCP or UDP port, which become one Envoy listener.

    Attributes:
        listeners: By the names of their parts.
        refused: The reason for each listener that serves nothing.
    """

    def __init__(self, number: int, output: Output, *, is_udp: bool) -> None:
        self.listeners: dict[str, Listener] = {}
        self.refused: dict[str, str] = {}
        self._number = number
        self._name = port_name(number, is_udp=is_udp)
        self._output = output
        self._served: dict[str, Listener] = {}
        """By host name, in order."""
        self._dirty: set[Listener] = set()
        self._is_arranged = False
        self._head = b""
        self._is_plain_http = False

    def put(self, part: str, listener: Listener | None) -> None:
        """Add, replace or remove a listener."""
        self.listeners.pop(part, None)
        if listener:
            self.listeners[part] = listener
        self._is_arranged = False

    def touch(self, listener: Listener) -> None:
        """Note that a listener's routes, backends or secrets changed."""
        self._dirty.add(listener)

    def flush(self, context: Context) -> None:
        """Write the resources that changed."""
        is_changed = not self._is_arranged
        if is_changed:
            self._arrange(context)
        while self._dirty:
            listener = self._dirty.pop()
            if self._served.get(listener.spec.hostname) is listener:
                before = listener.piece
                self._output.replace(listener.name, listener.build())
                is_changed |= listener.piece != before
                self.refused.pop(listener.part, None)
                if problem := listener.problem:
                    self.refused[listener.part] = problem
        if is_changed:
            self._output.replace(self._name, self._resources() if self._served else {})

    def _resources(self) -> dict[Key, bytes]:
        pieces = [each.piece for each in self._served.values()]
        if self._is_plain_http:
            return {(LISTENER, self._name): self._head, (ROUTES, self._name): route_table(self._name, pieces)}
        return {(LISTENER, self._name): b"".join((self._head, *pieces))}

    def _arrange(self, context: Context) -> None:
        """Divide the port's host names among its listeners."""
        self._is_arranged = True
        before, self._served = self._served, self._choose()
        for name in {each.name for each in before.values()} - {each.name for each in self._served.values()}:
            self._output.replace(name, {})
        for hostname, nested in _nested_hostnames(self._served).items():
            listener, foreign = self._served[hostname], frozenset(nested)
            if listener.spec.protocol is ListenerProtocol.HTTPS:
                foreign = foreign.union([""] if misdirects_all_hosts(self._served) else self._served) - {hostname}
            if foreign != listener.foreign or before.get(hostname) is not listener:
                listener.set_foreign(foreign)
                self._dirty.add(listener)
        if first := next(iter(self._served.values()), None):
            self._is_plain_http = first.spec.protocol is ListenerProtocol.HTTP
            self._head = self._build_head(first.spec.protocol, context)

    def _choose(self) -> dict[str, Listener]:
        """Return the listeners that can share the port. A partial change can leave others."""
        self.refused = {part: reason for part, reason in self.refused.items() if part in self.listeners}
        served: dict[str, Listener] = {}
        ordered = sorted(self.listeners.values(), key=lambda each: (each.spec.is_closed, each.spec.hostname, each.part))
        for listener in ordered:
            protocols = {listener.spec.protocol, ordered[0].spec.protocol}
            fits = len(protocols) == 1 or protocols.issubset(TLS_PROTOCOLS)
            rival = served.setdefault(listener.spec.hostname, listener) if fits else ordered[0]
            if rival is not listener:
                self.refused[listener.part] = f"it conflicts with listener {rival.spec.name} on port {self._number}"
        return served

    def _build_head(self, protocol: ListenerProtocol, context: Context) -> bytes:
        addresses = context.environment.addresses
        if protocol is ListenerProtocol.UDP:
            return udp_listener(self._number, addresses)
        head = tcp_listener(self._number, addresses, context.options, is_tls=protocol in TLS_PROTOCOLS)
        return head + filter_chain(context.connection_manager(self._name), None) if self._is_plain_http else head


def _nested_hostnames(hostnames: Collection[str]) -> dict[str, list[str]]:
    """Return for each host name the more specific ones that it covers."""
    nested: dict[str, list[str]] = {each: [] for each in hostnames}
    for hostname in hostnames:
        for pattern in covering_patterns(hostname):
            if pattern != hostname and pattern in nested:
                nested[pattern].append(hostname)
    return nested
