"""Computes the routes to remote pods from the nodes table. No I/O.

Each block of pod addresses (IPv4 or IPv6) on another node has one route, which depends on the
routing mode:

- Overlay: to the VXLAN device, where a BPF program looks up the node. Host traffic uses the
  node's own address as its source, or the pod gateway towards a node that masquerades its pods. All
  routes share one next hop, so that the kernel needs only one neighbour entry.
- Native: via the remote node's address. The source is this node's registered address, even if the
  device has others, because all nodes recognise it.
- Native with a fallback: as native to the nodes in this node's subnet. The other blocks get the
  overlay's route, or none if the host's own routes lead to them.
- Under encryption, every mode has the overlay's routes.

Each pod network of a remote cluster also has a route, so that its traffic never takes the default
route. It leads to a device whose program drops packets outside the known blocks. In overlay mode,
this route also serves all blocks of that network. With the setting ``native_fallback``, the route
is left out, because it would hide the host's routes.

After a block is reassigned, two nodes can list it for a while. The route then leads to the node
with the newer record.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Final, NamedTuple, Protocol

from cilia.contracts.ids import NodeName
from cilia.contracts.mesh import cluster_of
from cilia.contracts.tables import Node
from services.agent.base.multimap import MultiMap

Network = IPv4Network | IPv6Network
NEXT_HOP: Final[Mapping[int, str]] = {4: "169.254.1.1", 6: "fe80::1"}
"""Placeholder next hop by IP version. No host has it, and the VXLAN device never resolves it."""


class Route(NamedTuple):
    """Next hop of the packets to a block."""

    gateway: str
    device: int = 0
    """Index of the device; 0: the one by which the gateway is reached."""
    source: str = ""
    """Source address of the node's own packets; empty: as the kernel chooses."""
    onlink: bool = False
    """Treat the gateway as directly connected to the device (RTNH_F_ONLINK)."""


@lru_cache(maxsize=16)
def intern_route(route: Route) -> Route:
    """Return one object for equal routes. In an overlay, all blocks have the same route."""
    return route


class RemotePrefix(NamedTuple):
    """Marks a remote cluster's prefix: a node's block or, if ``node`` is None, a pod network."""

    node: Node | None


class RoutingStrategy(Protocol):
    """A routing mode, which chooses the route to the pods of other nodes."""

    def route_to(self, node: Node | None, block: Network) -> Route | None:
        """Return the route to a block, or None. ``node`` is None if the owner is unknown."""
        ...


@dataclass(slots=True)
class NativeMode:
    """Native routing: the next hop is the remote node, so the underlay needs no pod routes."""

    sources: Mapping[int, str] = field(default_factory=dict)
    """This node's address for each IP version that it has."""
    dead_end: int = 0
    """Device whose program drops and reports packets that have no known destination node."""

    def route_to(self, node: Node | None, block: Network) -> Route | None:
        """Return the route via the node's address in the block's family; None if it has none."""
        if node is None:
            source = self.sources.get(block.version)
            return Route(NEXT_HOP[block.version], self.dead_end, source, onlink=True) if source else None
        gateway = node.ipv4 if block.version == 4 else node.ipv6
        return Route(gateway, source=self.sources.get(block.version, "")) if gateway else None


@dataclass(slots=True)
class VxlanMode:
    """Overlay routing: all routes lead into the VXLAN device.

    Remote pods call this node's own address through the tunnel. A UDP server that is bound to all
    addresses replies from the route's source, so that must match.
    """

    device: int
    sources: dict[int, str] = field(default_factory=dict)
    """The host's source address for each IP version, once the pods' gateway is known."""
    own: Mapping[int, str] = field(default_factory=dict)
    """This node's addresses, which replace ``sources`` if a node has ``keeps_pod_addresses``."""

    def route_to(self, node: Node | None, block: Network) -> Route | None:
        """Return the route into the tunnel; None while the node has no address to send from."""
        source = self.sources.get(block.version)
        if source and node and node.keeps_pod_addresses:
            source = self.own.get(block.version) or source
        return Route(NEXT_HOP[block.version], self.device, source, onlink=True) if source else None


@dataclass(slots=True)
class FallbackRouting:
    """Direct routes to the nodes in this node's subnet, and a fallback for the other nodes."""

    direct: NativeMode
    subnets: Callable[[], Mapping[int, Network]]
    """Returns the subnets of this node's addresses by IP version."""
    tunnel: VxlanMode | None = None
    """Fallback within the local cluster; None: the host's routes."""

    def route_to(self, node: Node | None, block: Network) -> Route | None:
        """Return the route to a block; None if it is left to the host's routes.

        A node's IPv4 address selects the tunnel for both families, as in is_behind_tunnel() of
        bpf/lib/base/config.h.
        """
        if node is None:
            return None
        if self.tunnel is not None and not cluster_of(node.name):
            return (self.direct if self._is_on_link(node, 4) else self.tunnel).route_to(node, block)
        return self.direct.route_to(node, block) if self._is_on_link(node, block.version) else None

    def _is_on_link(self, node: Node, version: int) -> bool:
        address, subnet = node.ipv4 if version == 4 else node.ipv6, self.subnets().get(version)
        return bool(address and subnet and ip_address(address) in subnet)


class Routes:
    """Desired routes, kept up to date row by row.

    Args:
        dead_end: Device that drops packets to the unused addresses of this node's own blocks, so
            that they do not take the default route, or loop; 0: these blocks get no route.
    """

    def __init__(self, node: NodeName, way: RoutingStrategy, dead_end: int = 0) -> None:
        self._dead_end = dead_end
        self._node = node
        self._mode = way
        self.encrypted_way: RoutingStrategy | None = None
        """Overrides the routing mode while the node encrypts. Call :meth:`renew` after a change."""
        self._nodes: dict[NodeName, Node] = {}
        self._holders = MultiMap[Network, NodeName]()
        self._abroad: dict[Network, RemotePrefix] = {}
        self._kept: Mapping[Network, Route] = {}
        self._changed: set[Network] = set()
        self.desired: dict[Network, Route] = {}

    def feed(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        """Apply changes of the nodes table."""
        for name in (*removes, *upserts):
            old, new = self._nodes.pop(name, None), upserts.get(name)
            if new is not None:
                self._nodes[name] = new
            before, after = _blocks(old), _blocks(new)
            for block in before - after:
                self._holders.remove(block, name)
            for block in after - before:
                self._holders.add(block, name)
            for block in before | after:
                self._update(block)

    def set_remote_prefixes(self, changes: Mapping[Network, RemotePrefix | None]) -> None:
        """Apply changes to remote clusters' networks and blocks. None removes a prefix."""
        for block, abroad in changes.items():
            if abroad is None:
                self._abroad.pop(block, None)
            else:
                self._abroad[block] = abroad
            self._update(block)

    def preserve(self, routes: Mapping[Network, Route]) -> None:
        """Replace the set of existing routes that are preserved until a new route is known."""
        previous, self._kept = self._kept, routes
        for block in (*previous, *routes):
            self._update(block)

    def renew(self) -> None:
        """Recompute all routes, after the routing mode or its inputs have changed."""
        for block in (*self._holders, *self._abroad):
            self._update(block)

    def count_remote(self) -> int:
        """Return the number of routes without those of this node's own blocks."""
        own = _blocks(self._nodes.get(self._node)) if self._dead_end else ()
        return len(self.desired) - sum(self._holders.newest(block) == self._node for block in own)

    def take_changes(self) -> dict[Network, Route | None]:
        """Return the routes that changed since the last call. None marks a removed route."""
        changed, self._changed = self._changed, set()
        return {block: self.desired.get(block) for block in changed}

    def _update(self, block: Network) -> None:
        holder = self._holders.newest(block)
        way, wanted = self.encrypted_way or self._mode, None
        if holder and holder != self._node:
            wanted = way.route_to(self._nodes[holder], block)
        elif holder and self._dead_end:
            wanted = Route(NEXT_HOP[block.version], self._dead_end, onlink=True)
        elif not holder:
            abroad = self._abroad.get(block)
            wanted = (abroad and way.route_to(abroad.node, block)) or self._kept.get(block)
        if wanted == self.desired.get(block):
            return
        if wanted is None:
            del self.desired[block]
        else:
            self.desired[block] = intern_route(wanted)
        self._changed.add(block)


def _blocks(row: Node | None) -> set[Network]:
    return {ip_network(cidr) for cidr in row.pod_cidrs} if row else set()
