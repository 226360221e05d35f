"""``cilia ip``: shows which pod, node, pool or remote cluster an IP address belongs to."""

import argparse
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

from msgspec import Struct
from msgspec.structs import astuple

from cilia.cli.commands.arguments import Parsers, add_group, add_listing, add_scope, one_or_all
from cilia.cli.commands.clusters import add_clusters
from cilia.cli.commands.session import with_session
from cilia.client.session import LOOKUP_SECONDS, Session
from cilia.contracts.identities import Reserved
from cilia.contracts.identity_service import IDENTITY_LOCATE, LocatePods
from cilia.contracts.mesh import CLUSTERS, REMOTE_NODES, Cluster, cluster_of, endpoint_name
from cilia.contracts.messages import Empty
from cilia.contracts.replicas import REPLICA_STATUS
from cilia.contracts.tables import POOLS, PREFIXES, Endpoint, Node
from cilia.runtime.errors import BadInput, Unavailable


class AddressView(Struct, frozen=True):
    """Address and its owner: a pod, a node, a pool, or the longest prefix that policies name."""

    address: str
    owner: str
    kind: str
    """``endpoint``, ``node``, ``gateway``, ``unassigned``, ``remote`` or ``world``.

    ``remote`` means that the address is in a remote cluster's pod network, but no known pod has it.
    """
    identity: int = 0
    node: str = ""


def add_parser(commands: Parsers) -> None:
    """Add the command."""
    examples = "  cilia ip list -n shop\n  cilia ip get 10.244.0.7\n"
    for parser in add_listing(
        add_group(commands, "ip"), with_session(show_addresses), AddressView, "list IP addresses in use", examples
    ):
        add_scope(parser)
        add_clusters(parser)


async def show_addresses(arguments: argparse.Namespace, session: Session) -> None:
    """Print the owners of the given addresses, or list the addresses of all nodes and endpoints."""
    addresses = [*map(_parse_address, arguments.names)]
    nodes = await session.nodes()
    remotes = await _read_remotes(session) if addresses or arguments.clusters.names else []
    if remotes:
        nodes += sorted((await session.read(REMOTE_NODES)).values(), key=lambda node: node.name)
    if addresses:
        pods = await session.call(IDENTITY_LOCATE, LocatePods(tuple(map(str, addresses))))
        owned = {view.address: view for view in _used_addresses(nodes, pods.endpoints)}
        views = [owned.get(str(each)) or await _unassigned_view(session, each, nodes, remotes) for each in addresses]
    else:
        endpoints = await session.endpoints(of_mesh=True, namespace=arguments.namespace)
        listed = _used_addresses(() if arguments.namespace else nodes, endpoints)
        views = [view for view in listed if arguments.clusters.has(cluster_of(view.node), session.cluster)]
    rows = ([cell or "-" for cell in astuple(view)] for view in views)
    result, columns = one_or_all(arguments, views), AddressView.__struct_fields__
    arguments.output.listing(result, columns, rows, empty="no addresses in use", extra=("identity",))


async def _read_remotes(session: Session) -> list[Cluster]:
    """Return the remote clusters. Return early if no mesh component is running."""
    try:
        await session.call(REPLICA_STATUS.of("mesh"), Empty(), timeout=LOOKUP_SECONDS)
    except Unavailable:
        return []
    return [cluster for cluster in (await session.read(CLUSTERS)).values() if not cluster.is_local]


def _parse_address(text: str) -> IPv4Address | IPv6Address:
    try:
        return ip_address(text)
    except ValueError:
        raise BadInput(text, "not an IPv4 or IPv6 address") from None


def _used_addresses(nodes: Iterable[Node], endpoints: Iterable[Endpoint]) -> Iterator[AddressView]:
    for node in nodes:
        kinds = dict.fromkeys((node.ipv4, node.ipv6, *node.addresses), "node") | dict.fromkeys(node.gateways, "gateway")
        yield from (AddressView(address, node.name, kind, 0, node.name) for address, kind in kinds.items() if address)
    for pod in endpoints:
        for address in filter(None, (pod.ipv4, pod.ipv6)):
            yield AddressView(address, endpoint_name(pod), "endpoint", pod.identity, pod.node)


async def _unassigned_view(
    session: Session, address: IPv4Address | IPv6Address, nodes: Sequence[Node], remotes: Iterable[Cluster]
) -> AddressView:
    def around(cidrs: Iterable[str]) -> list[str]:
        return [cidr for cidr in cidrs if address in ip_network(cidr)]

    holder = next((node.name for node in nodes if around(node.pod_cidrs)), "")
    for name, pool in (await session.read(POOLS)).items():
        if around(pool.cidrs):
            return AddressView(str(address), f"pool {name}", "unassigned", 0, holder)
    for remote in remotes:
        if around(remote.pod_networks):
            return AddressView(str(address), f"cluster {remote.name}", "remote", remote.numbering.unknown_pod, holder)
    prefixes = await session.read(PREFIXES)
    longest = max(around(prefixes), key=lambda cidr: ip_network(cidr).prefixlen, default="")
    world = Reserved.WORLD_IPV4 if address.version == 4 else Reserved.WORLD_IPV6
    return AddressView(str(address), longest, "world", prefixes[longest].identity if longest else int(world))
