"""Lists the paths that the connectivity test tries: source, destination and protocol. No I/O."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from cilia.contracts.ids import NodeName
from cilia.contracts.probes import TCP_PORTS, UDP_PORTS, ProbeProtocol


class Role(StrEnum):
    """The role of a path's source or destination. A test pod has its role as a label."""

    CLIENT = "client"
    STRANGER = "stranger"
    """A client pod that the first policy does not allow."""
    SERVER = "server"
    NODE = "node"
    WORLD = "world"


NO_NODE: Final = NodeName("")


@dataclass(frozen=True, slots=True)
class Peer:
    """The source or destination of a path."""

    role: Role
    addresses: tuple[str, ...]
    node: NodeName = NO_NODE
    pod: str = ""
    """Pod as ``namespace/name``; empty for a node and the world."""
    tcp_port: int = 0
    """TCP port on which a node or a server in the world responds; 0: there is none."""
    has_host_firewall: bool = False
    """A host policy may deny the pings of pods to this node."""

    def __str__(self) -> str:
        match self.role:
            case Role.WORLD:
                return "the world"
            case Role.NODE:
                return self.node
            case _:
                return f"{self.role} on {self.node}"


@dataclass(frozen=True, slots=True)
class ProbePath:
    """A path to test: a source, one address of a destination, a protocol and a port."""

    source: Peer
    destination: Peer
    address: str
    protocol: ProbeProtocol
    port: int = 0
    """Destination port; 0 for ICMP."""
    via: str = ""
    """Kind of frontend, if ``address`` and ``port`` belong to a Service of the destination."""
    dns_name: str = ""
    http_path: str = ""

    @property
    def request(self) -> str:
        """The DNS query or the HTTP request, if the path has one."""
        return f"lookup of {self.dns_name}" if self.dns_name else self.http_path and f"GET {self.http_path}"

    @property
    def service(self) -> str:
        """Port or ICMP type and protocol, as ``cilia policy explain`` takes it."""
        if self.protocol is ProbeProtocol.ICMP:
            return "128/ICMPv6" if ":" in self.address else "8/ICMP"
        return f"{WEB_PORT[1] if self.via else self.port}/{self.protocol.upper()}"

    def __str__(self) -> str:
        if self.via:
            return f"{self.source} -> {self.via} ({self.address} port {self.port}) -> {self.destination}"
        return f"{self.source} -> {self.destination} ({self.address}), {self.service}{self.request and f', {self.request}'}"


@dataclass(frozen=True, slots=True)
class ProbeService:
    """A Service whose only backend is one of the test's servers."""

    server: Peer
    cluster_ips: tuple[str, ...]
    node_port: int


PROBE_PORTS = (
    *((ProbeProtocol.TCP, port) for port in TCP_PORTS),
    *((ProbeProtocol.UDP, port) for port in UDP_PORTS),
    (ProbeProtocol.ICMP, 0),
)
"""The protocols and ports on which a test pod responds."""
WEB_PORT = PROBE_PORTS[0]


def find_paths(ends: Sequence[Peer]) -> Iterator[ProbePath]:
    """Yield all paths to test, within and between nodes, in each IP family that both ends have.

    Clients try all ports of all servers; ``stranger`` pods and nodes try one port. Clients ping the
    nodes without a host firewall, and exchange data over TCP with the other nodes. Clients and
    nodes both try the external servers, to show whether a fault is in the pod network.
    """
    for source in ends:
        for destination in ends:
            for address in destination.addresses:
                if _has_family(source, address):
                    for protocol, port in _ports_to_probe(source, destination):
                        yield ProbePath(source, destination, address, protocol, port)


def find_service_paths(ends: Sequence[Peer], exposures: Sequence[ProbeService]) -> Iterator[ProbePath]:
    """Yield each client's connections to each ClusterIP, and to each NodePort on each node."""
    nodes = [peer for peer in ends if peer.role is Role.NODE]
    for exposure in exposures:
        families = {":" in address for address in exposure.cluster_ips}
        frontends = [(address, WEB_PORT[1], "ClusterIP") for address in exposure.cluster_ips]
        frontends += [(each, exposure.node_port, f"NodePort on {node}") for node in nodes for each in node.addresses]
        for source in ends:
            for address, port, via in frontends if source.role is Role.CLIENT else ():
                if (":" in address) in families and all(_has_family(end, address) for end in (source, exposure.server)):
                    yield ProbePath(source, exposure.server, address, ProbeProtocol.TCP, port, via)


def _has_family(peer: Peer, address: str) -> bool:
    return any((":" in address) == (":" in own) for own in peer.addresses)


def _ports_to_probe(source: Peer, destination: Peer) -> Sequence[tuple[ProbeProtocol, int]]:
    ping, tcp = PROBE_PORTS[-1], (ProbeProtocol.TCP, destination.tcp_port)
    match source.role, destination.role:
        case Role.CLIENT, Role.SERVER:
            return PROBE_PORTS
        case Role.CLIENT, Role.NODE:
            pings = () if destination.has_host_firewall else (ping,)
            # A firewall must admit that port from other nodes, but not from its own pods.
            return (*pings, tcp) if destination.tcp_port and source.node != destination.node else pings
        case Role.CLIENT | Role.NODE, Role.WORLD:
            return (tcp if destination.tcp_port else ping,)
        case Role.STRANGER | Role.NODE, Role.SERVER:
            return (WEB_PORT,)
        case _:
            return ()
