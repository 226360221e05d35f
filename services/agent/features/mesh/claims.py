"""Validates the networks, pod address blocks and node addresses that remote clusters claim as their
own. No I/O.

The mesh component has already checked these claims, but they come from an untrusted source, and the
local cluster may have changed since. These rules therefore apply:

- No claim is valid inside a local block, or for the address of a local node.
- A block and its gateway must be in a pod network of their own cluster. A node's other addresses
  must be outside all pod networks.
- A node's secondary addresses count as its source addresses only while no other cluster claims its
  tunnel address. Otherwise it could claim another node's tunnel address and impersonate that node.

The outcome doesn't depend on the order in which the claims arrive.
"""

import logging
from collections import Counter
from collections.abc import Container, Iterable, Mapping
from enum import IntEnum, auto
from ipaddress import IPv4Address, IPv6Address
from typing import NamedTuple

from cilia.contracts.identities import Reserved
from cilia.contracts.ids import NodeName
from cilia.contracts.mesh import Cluster, cluster_of
from cilia.contracts.tables import Node
from services.agent.base.address import Prefix, ip_to_int, prefix
from services.agent.core.ipcache.blocks import BlockOwners
from services.agent.core.ipcache.prefixes import PrefixMap

log = logging.getLogger(__name__)


class Kind(IntEnum):
    """The kind of a claim. If two claims have the same prefix, the kind listed first wins."""

    TUNNEL = auto()
    """A node's registered address, which is its tunnel endpoint."""
    ADDRESS = auto()
    DOUBTFUL_ADDRESS = auto()
    """Secondary address of a node whose tunnel endpoint is also claimed by another cluster."""
    GATEWAY = auto()
    BLOCK = auto()
    NETWORK = auto()


class PrefixClaim(NamedTuple):
    """A remote cluster's valid claim to a prefix."""

    kind: Kind
    identity: int
    node: Node | None = None
    is_network: bool = False
    """The prefix is an entire pod network, which may consist of a single block."""


class PrefixClaims:
    """The valid claims by prefix (``holding``), updated incrementally."""

    def __init__(self) -> None:
        self.holding: dict[Prefix, PrefixClaim] = {}
        self._changed: set[Prefix] = set()
        self._clusters: dict[str, tuple[int, tuple[str, ...], bool]] = {}
        """Cluster -> identity of its unknown pods, its networks, and whether it waits for
        policy.
        """
        self._networks = PrefixMap[str]()
        self._nodes: dict[str, dict[NodeName, Node]] = {}
        """Cluster -> its nodes. The local cluster has the empty name."""
        self._made: dict[NodeName, dict[Prefix, Kind]] = {}
        self._claimants = PrefixMap[set[NodeName]]()
        self._local_blocks = BlockOwners()
        self._local_addresses = Counter[Prefix]()

    def take_changes(self) -> dict[Prefix, PrefixClaim | None]:
        """Return the claims that changed since the last call. None means that no claim is valid."""
        changed, self._changed = self._changed, set()
        return {each: self.holding.get(each) for each in changed}

    def cluster_at(self, address: int) -> str:
        """Return the remote cluster whose node or pod has an address, or an empty string."""
        claim = self.holding.get(Prefix(address))
        return cluster_of(claim.node.name) if claim and claim.node else self._networks.around(Prefix(address)) or ""

    def set_clusters(self, rows: Iterable[Cluster], waiting: Container[str] = ()) -> None:
        """Replace the remote clusters. Blocks of the clusters in ``waiting`` are not valid yet."""
        previous = self._clusters
        self._clusters = {row.name: (row.numbering.unknown_pod, row.pod_networks, row.name in waiting) for row in rows}
        touched: set[Prefix] = set()
        for name, (_, cidrs, _) in sorted(previous.items() - self._clusters.items()):
            for network in map(prefix, cidrs):
                if self._networks.get(network) == name:
                    self._networks.put(network, None)
        for name, (_, cidrs, _) in sorted(self._clusters.items() - previous.items()):
            for network in map(prefix, cidrs):
                self._networks.put(network, name)
        for name, (_, cidrs, _) in previous.items() ^ self._clusters.items():
            for network in map(prefix, cidrs):
                touched.update([network], self._claimants.within(network))
            touched.update(each for node in self._nodes.get(name, ()) for each in self._made[node])
        self._update(touched)

    def feed_nodes(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        """Apply changes of local or remote nodes."""
        touched: set[Prefix] = set()
        for name in (*removes, *upserts):
            cluster = cluster_of(name)
            nodes = self._nodes.setdefault(cluster, {})
            old, new = nodes.pop(name, None), upserts.get(name)
            if new is not None:
                nodes[name] = new
            touched |= self._feed_remote(name, new) if cluster else self._feed_local(name, old, new)
        rivals = {name for each in touched for name in self._claimants.get(each) or ()}
        self._update(touched.union(*(self._made[name] for name in rivals)))

    def _feed_local(self, name: NodeName, old: Node | None, new: Node | None) -> set[Prefix]:
        before, after = _addresses(old), _addresses(new)
        self._local_addresses.update(after)
        for address in before:
            self._local_addresses[address] -= 1
            if not self._local_addresses[address]:
                del self._local_addresses[address]
        touched = before ^ after
        for block in self._local_blocks.feed(name, old, new):
            touched.update(self._claimants.within(block), self._networks.within(block))
        return touched

    def _feed_remote(self, name: NodeName, row: Node | None) -> set[Prefix]:
        before, after = self._made.pop(name, {}), _claims_of_node(row)
        if row is not None:
            self._made[name] = after
        for each in before.keys() ^ after.keys():
            self._claimants.put(each, (self._claimants.get(each) or set()) ^ {name} or None)
        return before.keys() | after.keys()

    def _update(self, prefixes: Iterable[Prefix]) -> None:
        for each in prefixes:
            claim = self._find_valid_claim(each)
            if claim == self.holding.get(each):
                continue
            if claim is None:
                del self.holding[each]
            else:
                self.holding[each] = claim
            self._changed.add(each)

    def _find_valid_claim(self, claimed: Prefix) -> PrefixClaim | None:
        if claimed in self._local_addresses or self._local_blocks.around(claimed):
            return None
        home = self._networks.around(claimed)
        for kind, name in sorted((self._made[name][claimed], name) for name in self._claimants.get(claimed) or ()):
            cluster = cluster_of(name)
            if cluster not in self._clusters or home != (cluster if kind >= Kind.GATEWAY else None):
                continue
            node = self._nodes[cluster][name]
            if kind is Kind.BLOCK:
                unknown_pod, _, waits = self._clusters[cluster]
                if waits:
                    continue
                return PrefixClaim(kind, unknown_pod, node, self._networks.get(claimed) is not None)
            is_doubtful = kind is Kind.ADDRESS and self._is_contested(Prefix(ip_to_int(node.ipv4)), cluster)
            return PrefixClaim(Kind.DOUBTFUL_ADDRESS if is_doubtful else kind, Reserved.REMOTE_NODE, node)
        owner = self._networks.get(claimed)
        return None if owner is None else PrefixClaim(Kind.NETWORK, self._clusters[owner][0], is_network=True)

    def _is_contested(self, address: Prefix, cluster: str) -> bool:
        rivals = (name for name in self._claimants.get(address) or () if self._made[name][address] is Kind.TUNNEL)
        return address in self._local_addresses or any(cluster_of(name) != cluster for name in rivals)


def _addresses(row: Node | None) -> set[Prefix]:
    return {Prefix(ip_to_int(each)) for each in (row.ipv4, row.ipv6, *row.addresses) if each} if row else set()


def _claims_of_node(row: Node | None) -> dict[Prefix, Kind]:
    """Return the claims of a remote node. A node with an invalid row has no claims."""
    if row is None:
        return {}
    try:
        tunnel = Prefix(ip_to_int(str(IPv4Address(row.ipv4))))
        if row.ipv6 and IPv6Address(row.ipv6).scope_id:
            raise ValueError(f"the node's IPv6 address {row.ipv6!r} must not have a zone suffix such as %eth0")
        blocks = dict.fromkeys(map(prefix, row.pod_cidrs), Kind.BLOCK)
        gateways = {Prefix(ip_to_int(each)): Kind.GATEWAY for each in row.gateways}
        return dict.fromkeys(_addresses(row), Kind.ADDRESS) | blocks | gateways | {tunnel: Kind.TUNNEL}
    except (ValueError, IndexError) as error:
        log.warning("ignoring remote node %s: %s", row.name, error)
        return {}
