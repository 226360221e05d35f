"""Computes the guarded flows: those that the cluster needs, and no host policy can deny. No I/O."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import ip_network
from itertools import chain, product
from socket import IPPROTO_ICMP, IPPROTO_ICMPV6, IPPROTO_TCP, IPPROTO_UDP
from typing import Final, NamedTuple

from msgspec import Struct

from cilia.contracts.host_policy import GuardedFlow, PeerClass
from services.agent.base.config import Config

BUS, ETCD, ISSUER, API_SERVER = "NATS", "etcd", "the issuer", "the API server"
DNS_PORT, HTTPS_PORT, KUBELET_PORT = 53, 443, 10250
BFD_PORTS: Final = (3784, 4784)
ECHO_REQUESTS: Final = {IPPROTO_ICMP: 8, IPPROTO_ICMPV6: 128}
IN, OUT, BOTH = (False,), (True,), (False, True)
NODES, PODS = PeerClass.NODES.value, PeerClass.PODS.value


class Server(NamedTuple):
    """A TCP server that the node needs. Servers with the same name can replace each other."""

    name: str
    host: str
    """An IP address or a host name."""
    port: int


class Router(NamedTuple):
    """A BGP peer."""

    address: str
    port: int
    local_port: int
    has_bfd: bool


class Surroundings(Struct, frozen=True, kw_only=True):
    """The facts behind the guards. They are saved, because a starting agent learns them late."""

    servers: tuple[Server, ...] = ()
    addresses: dict[str, tuple[str, ...]] = {}
    """The recent addresses of the servers that have host names."""
    resolvers: tuple[str, ...] = ()
    search_domains: tuple[str, ...] = ()
    api_servers: tuple[Server, ...] = ()
    api_frontends: tuple[Server, ...] = ()
    own_api_ports: tuple[int, ...] = ()
    """Ports at which this node has served the API. A restarting API server is not listed."""
    subnets: tuple[str, ...] = ()
    remote_networks: tuple[str, ...] = ()
    """Networks of the remote clusters' nodes."""
    routers: tuple[Router, ...] = ()
    wireguard_port: int = 0


def guarded_flows(config: Config, around: Surroundings) -> tuple[GuardedFlow, ...]:
    """Return the guarded flows of a node. Their number does not grow with the cluster."""
    joining = config.host_join_networks or tuple(each for each in around.subnets if not ip_network(each).is_global)
    flows = chain(
        _control_plane(config, around, joining),
        _kubernetes(config, around, joining),
        _between_nodes(config, around),
        _underlay(around),
        _flows("SSH from the admin networks", IN, config.host_ssh_ports, config.host_admin_networks),
        [GuardedFlow("the node's own pods", True, 0, None, PeerClass.LOCAL_PODS.value)],
    )
    return tuple(dict.fromkeys(flows))


def guarded_names(around: Surroundings) -> set[bytes]:
    """Return the names that a lookup of the servers may ask for, which DNS rules cannot deny."""
    names = set()
    for host, domain in product(around.addresses, ("", *around.search_domains)):
        with suppress(UnicodeError):  # such a name cannot be looked up
            names.add(f"{host}.{domain}".rstrip(".").encode("idna").lower())
    return names


def _control_plane(config: Config, around: Surroundings, joining: Iterable[str]) -> Iterator[GuardedFlow]:
    for name, host, port in (*around.servers, *around.api_servers, *around.api_frontends):
        yield from _flows(name, OUT, [port], around.addresses.get(host, [host]))
    for protocol in (IPPROTO_UDP, IPPROTO_TCP) if around.addresses.keys() - {"localhost"} else ():
        yield from _flows("DNS, for the names of servers", OUT, [DNS_PORT], around.resolvers, protocol)
    # Servers may move to any node, even to a new one, while this agent is down or disconnected.
    # A bus at the HTTPS port is behind a proxy, and that port must stay deniable on the nodes.
    bus = sorted({each.port for each in around.servers if each.name == BUS} - {HTTPS_PORT})
    members = [each for name, host, _ in around.servers if name == BUS for each in around.addresses.get(host, [host])]
    peers = [NODES, *joining, *members]
    yield from _flows("the control plane's servers", BOTH, [*config.host_server_ports, *bus], peers)
    if (listen := config.telemetry.listen.rpartition(":")[2]).isdecimal() and int(listen):
        yield from _flows("the agent's health check", IN, [int(listen)], members)
    yield from _flows("NATS from the admin networks", IN, bus, config.host_admin_networks)
    yield from _flows("the cluster mesh", BOTH, config.host_mesh_ports, around.remote_networks)


def _kubernetes(config: Config, around: Surroundings, joining: tuple[str, ...]) -> Iterator[GuardedFlow]:
    ports = sorted({each.port for each in around.api_servers} - {HTTPS_PORT})
    yield from _flows(API_SERVER, OUT, ports, [NODES, *joining])
    yield from _flows(API_SERVER, IN, around.own_api_ports, [NODES, PODS, *joining, *config.host_admin_networks])
    yield from _flows("the API server to kubelet", IN, [KUBELET_PORT], (each.host for each in around.api_servers))
    if around.own_api_ports:
        yield from _flows("the API server to kubelet", OUT, [KUBELET_PORT], [NODES, *joining])


def _between_nodes(config: Config, around: Surroundings) -> Iterator[GuardedFlow]:
    nodes = [NODES, *around.remote_networks]  # a large mesh loads a cluster's nodes on demand
    if config.has_tunnel or around.wireguard_port:
        yield from _flows("the VXLAN tunnel", BOTH, [config.vxlan_port], nodes, IPPROTO_UDP)
    if port := around.wireguard_port:
        yield from _flows("WireGuard", BOTH, [port, port + 1], nodes, IPPROTO_UDP)
    # A health endpoint looks like any other pod to a node whose policy does not select it.
    yield from _flows("health probes", BOTH, filter(None, (config.health.port, config.health.node_port)), [NODES, PODS])
    for protocol, kind in ECHO_REQUESTS.items():
        yield from _flows("health probes", BOTH, [kind], [NODES], protocol)
        yield from _flows("health probes", OUT, [kind], [PODS], protocol)


def _underlay(around: Surroundings) -> Iterator[GuardedFlow]:
    yield from _flows("DHCP", OUT, [67], ["0.0.0.0/0"], IPPROTO_UDP)
    yield from _flows("DHCP", IN, [68], ["0.0.0.0/0"], IPPROTO_UDP)
    yield from _flows("DHCP", OUT, [547], ["ff02::1:2"], IPPROTO_UDP)
    yield from _flows("DHCP", IN, [546], ["fe80::/10"], IPPROTO_UDP)
    for router in around.routers:
        yield from _flows("BGP", OUT, [router.port], [router.address])
        yield from _flows("BGP", IN, [router.local_port], [router.address])
        yield from _flows("BFD", BOTH, BFD_PORTS if router.has_bfd else (), [router.address], IPPROTO_UDP)


def _flows(
    name: str, directions: Iterable[bool], ports: Iterable[int], peers: Iterable[str], protocol: int = IPPROTO_TCP
) -> Iterator[GuardedFlow]:
    for egress, port, peer in product(directions, ports, peers):
        if peer in (NODES, PODS):
            yield GuardedFlow(name, egress, protocol, port, peer)
        elif not (network := ip_network(peer.partition("%")[0])).is_loopback:
            yield GuardedFlow(name, egress, protocol, port, str(network))
