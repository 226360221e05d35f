"""Resolves the listeners and the backends of gateways into what egress policy sees. No I/O."""

from collections.abc import Container, Iterator
from dataclasses import dataclass, field
from ipaddress import ip_network

from cilia.contracts.gateway_denials import backend_name
from cilia.contracts.ids import Identity
from cilia.contracts.protocols import IpProtocol
from cilia.contracts.service_parts import ServicePart
from cilia.contracts.services import ServicePort
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.gateway_egress import Destination
from cilia.model.policy.engine.gateways import select_replicas
from cilia.model.policy.engine.reserved import labels_of_prefix, world_identity
from cilia.model.policy.engine.rules import parse_prefix, within
from cilia.model.policy.engine.selectors import ANY_POD, Peer, make_peer
from cilia.model.policy.engine.service_peers import select_pods
from services.policy.resolution.gateways import GatewayBackends
from services.policy.resolution.resolver import EngineResolver


@dataclass(slots=True)
class DestinationFinder:
    """Resolves Services at one moment. Use it under the engine's lock.

    Args:
        running: The identities that have a pod.
        needs_pods: Some client may be restricted from pods. Otherwise they are left out.
    """

    resolver: EngineResolver
    inputs: GatewayBackends
    running: Container[Identity]
    needs_pods: bool
    listed: dict[str, Identity] = field(default_factory=dict)
    """The next value of ``inputs.listed``."""

    @property
    def _engine(self) -> Engine:
        return self.resolver.current()

    def find_listeners(self, gateway: str) -> Iterator[Destination]:
        """Yield the ports of a gateway's replicas. Without its Service, port 0 stands for them."""
        parts, replicas = self._engine.services.parts_of(gateway), self._engine.select(select_replicas(gateway))
        for peer in filter(None, map(self._engine.peer, sorted(replicas))):
            if not parts:
                yield Destination(peer, IpProtocol.TCP, 0)
            for port in parts[0].ports if parts else ():
                for version in (4, 6):
                    yield from (Destination(peer, port.protocol, each, version) for each in _targets(port, peer))

    def find_backends(self, service: str) -> Iterator[tuple[str, Destination]]:
        """Yield the destinations of a Service, each with the name of its backend."""
        parts = self._engine.services.parts_of(service)
        pods = self._select_pods(parts[0]) if parts and parts[0].selector and self.needs_pods else []
        listed = [each for part in parts for each in self._list_peers(part, is_selected=bool(parts[0].selector))]
        for port in parts[0].ports if parts else ():
            name = backend_name(service, port.port, is_udp=port.protocol == IpProtocol.UDP)
            for peer in pods:
                # A gateway reaches a dual-stack pod over IPv4.
                version = 6 if peer.prefixes and all(each.version == 6 for each in peer.prefixes) else 4
                numbers = _targets(port, peer) or ([] if self._is_running(peer) else [0])
                yield from ((name, Destination(peer, port.protocol, each, version)) for each in numbers)
            for part, address, peer in listed:
                for number in _listed_ports(part, address, port):
                    yield name, Destination(peer, port.protocol, number, 6 if ":" in address else 4)

    def _select_pods(self, service: ServicePart) -> list[Peer]:
        """Return a Service's pods. Without any, its former pods or else an unknown pod stand in,
        because the first pod may start while the policy component is down.
        """
        peers = [*filter(None, map(self._engine.peer, sorted(self._engine.select(select_pods(service)))))]
        return [*filter(self._is_running, peers)] or peers or [*filter(None, (self._engine.peer(ANY_POD),))]

    def _is_running(self, peer: Peer) -> bool:
        return bool(peer.cluster) or peer.identity in self.running

    def _list_peers(self, part: ServicePart, *, is_selected: bool) -> Iterator[tuple[ServicePart, str, Peer]]:
        """Yield the listed backends. Those of a selector count only on a node's address."""
        of_pods = filter(self.inputs.node_addresses.__contains__, part.pod_addresses) if is_selected else None
        for address in (*part.addresses, *(part.pod_addresses if of_pods is None else of_pods)):
            yield part, address, self._peer_at(address)

    def _peer_at(self, address: str) -> Peer:
        engine, prefix, known = self._engine, ip_network(address), self.inputs.listed
        if node := self.resolver.find_node(prefix, is_node=address in self.inputs.node_addresses):
            return node
        self.listed[address] = known[address] if address in known else self.resolver.find_pod(address)
        if self.listed[address] and (pod := engine.peer(self.listed[address])):
            return pod
        pools = (parse_prefix(each) for networks in engine.cluster_networks for each in networks.pods)
        if any(within(prefix, each) for each in pools) and (unknown := engine.peer(ANY_POD)):
            return unknown
        dual_stack = engine.options.dual_stack
        labels = labels_of_prefix(prefix, dual_stack=dual_stack)
        return make_peer(world_identity(prefix, dual_stack=dual_stack), labels, named=engine.named)


def _targets(port: ServicePort, pods: Peer) -> list[int]:
    if isinstance(port.target, int):
        return [port.target or port.port]
    return sorted(each.port for each in pods.ports if (each.name, each.protocol) == (port.target, port.protocol))


def _listed_ports(part: ServicePart, address: str, port: ServicePort) -> set[int]:
    """Return the ports of a listed backend, as the loadbalancer component derives them."""
    usual = 0 if isinstance(port.target, str) else port.target or port.port
    if part.is_slice and (part.slice_ports or part.is_imported):
        usual = part.slice_ports.get(port.name, 0)
    return {each or usual for each in part.own_ports.get(address, (0,))} - {0}
