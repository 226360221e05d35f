"""Combines the listeners of one port into one Envoy listener."""

from collections.abc import Collection

from cilia.contracts.gateways import ListenerProtocol
from cilia.envoy.xds.session import LISTENER, ROUTES, Key
from cilia.model.gateway.matching.decision import TLS_PROTOCOLS
from cilia.model.gateway.matching.hosts import covering_patterns, misdirects_all_hosts
from services.gateway.resources.hosts import route_table
from services.gateway.resources.listeners import Context, Listener
from services.gateway.resources.output import Output
from services.gateway.resources.sockets import filter_chain, port_name, tcp_listener, udp_listener


class Port:
    """The listeners of one TCP or UDP port.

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
