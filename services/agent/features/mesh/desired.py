"""Computes the ipcache entries and routes for the validated addresses of remote clusters. No I/O.

Each remote pod network also has a catch-all entry and route. Traffic to an address that no known
remote node owns is therefore dropped, and never treated as traffic to ``world``.
"""

from collections.abc import Mapping
from ipaddress import ip_network
from typing import assert_never

from cilia.abi.enums import IpcacheFlag
from services.agent.base.address import Prefix, cidr_of, ipv4_to_int
from services.agent.core.ipcache.location import Location
from services.agent.core.routes.desired import Network, RemotePrefix
from services.agent.features.mesh.claims import Kind, PrefixClaim


def location_of(claim: PrefixClaim, *, tunnels: bool) -> Location:
    """Return a claim's ipcache entry, which mirrors the entry of an equivalent local prefix."""
    tunnel = ipv4_to_int(claim.node.ipv4) if claim.node and tunnels else 0
    routed = IpcacheFlag.FOREIGN | (IpcacheFlag.ROUTED if tunnels else 0)
    match claim.kind:
        case Kind.NETWORK:
            return Location(claim.identity, flags=IpcacheFlag.FOREIGN | IpcacheFlag.UNPLACED)
        case Kind.BLOCK | Kind.GATEWAY:
            return Location(claim.identity, tunnel, IpcacheFlag.FOREIGN)
        case Kind.TUNNEL | Kind.ADDRESS:
            return Location(claim.identity, tunnel, routed)
        case Kind.DOUBTFUL_ADDRESS:
            return Location(claim.identity, flags=routed)
        case _:
            assert_never(claim.kind)


def routes_of(changes: Mapping[Prefix, PrefixClaim | None], *, tunnels: bool) -> dict[Network, RemotePrefix | None]:
    """Return the route changes. In overlay mode, a single route covers an entire pod network."""
    abroad: dict[Network, RemotePrefix | None] = {}
    for prefix, claim in changes.items():
        is_routed = claim is not None and (claim.is_network or (claim.kind is Kind.BLOCK and not tunnels))
        abroad[network_of(prefix)] = RemotePrefix(claim.node) if claim and is_routed else None
    return abroad


def network_of(prefix: Prefix) -> Network:
    """Convert a prefix to the network type that routes use."""
    return ip_network(cidr_of(prefix))


def remote_cluster_entries(entries: Mapping[Prefix, Location]) -> dict[Prefix, Location]:
    """Return the ipcache entries that describe networks, blocks and nodes of remote clusters."""
    return {prefix: each for prefix, each in entries.items() if each.flags & IpcacheFlag.FOREIGN and not each.owner}
