"""Derives the ID, networks and routing mode that this cluster announces to a mesh. No I/O."""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from ipaddress import ip_network
from typing import Final

from cilia.contracts.identities import FIRST_ALLOCATED, PREFIX_SCOPE, Numbering
from cilia.contracts.ids import Identity
from cilia.contracts.mesh import Membership
from cilia.contracts.tables import Node, Pool
from cilia.model.mesh.claims import find_invalid_claim, network_problem

NODE_PREFIX_LENGTHS: Final = {4: 16, 6: 48}
"""For each IP family, the assumed prefix length of the network around a node's address."""


class LocalMembership:
    """The numbering, pools and nodes from which the local membership is derived.

    Args:
        node_networks: The configured node networks. If empty, they are derived from the nodes.
    """

    def __init__(self, name: str, node_networks: Sequence[str]) -> None:
        self._name = name
        self._configured = tuple(sorted({str(ip_network(each)) for each in node_networks}))
        self.clear()

    def clear(self) -> None:
        """Forget all but the settings."""
        self.numbering = Numbering()
        self.pools: dict[str, Pool] = {}
        self.nodes: dict[str, Node] = {}
        self._networks: Counter[str] = Counter()
        self._routings: Counter[str] = Counter()

    def set_node(self, name: str, node: Node | None) -> None:
        """Store or delete (None) a node."""
        networks = _enclosing_networks(node) if node is not None else Counter()
        if (previous := self.nodes.pop(name, None)) is not None:
            self._networks -= _enclosing_networks(previous)
            self._routings -= Counter((previous.routing,))
        if node is not None:
            self.nodes[name] = node
            self._networks += networks
            self._routings.update(filter(None, (node.routing,)))

    def build_membership(self) -> Membership:
        """Return the membership. It has the majority's routing mode, so an outlier has no
        effect.
        """
        return Membership(
            name=self._name,
            numbering=self.numbering,
            pod_networks=tuple(sorted(cidr for pool in self.pools.values() for cidr in pool.cidrs)),
            node_networks=self._configured or tuple(sorted(self._networks)),
            routing=max(sorted(self._routings), key=self._routings.__getitem__, default=""),
        )

    def why_ineligible(self, identities: Iterable[Identity]) -> str:
        """Return why the cluster cannot join a mesh, with advice; empty if it can.

        Args:
            identities: All identities of the local cluster.
        """
        claims = self.build_membership()
        if found := find_invalid_claim(claims):
            return found.text
        numbers = self.numbering.numbers
        if outside := [each for each in identities if FIRST_ALLOCATED <= each < PREFIX_SCOPE and each not in numbers]:
            return _describe_out_of_range(claims, outside)
        if stray := next((node for node in self.nodes.values() if node.routing not in ("", claims.routing)), None):
            problem = (
                f"node {stray.name} of cluster {claims.name} uses routing {stray.routing}, others use {claims.routing}"
            )
            return f"{problem}; set the same routing mode on all agents"
        return ""


def _describe_out_of_range(claims: Membership, outside: Collection[Identity]) -> str:
    numbers = claims.numbering.numbers
    return (
        f"cluster {claims.name} has identities outside of {numbers[0]} to {numbers[-1]}, the range of its ID "
        f"({len(outside):,} in all, such as {min(outside)}); "
        "wait until its identity component has moved all pods to identities in that range"
    )


def _enclosing_networks(node: Node) -> Counter[str]:
    """Return the networks around a node's addresses, as far as other clusters could reach them."""
    addresses = map(ip_network, filter(None, (node.ipv4, node.ipv6, *node.addresses)))
    networks = {str(each.supernet(new_prefix=NODE_PREFIX_LENGTHS[each.version])) for each in addresses}
    return Counter(each for each in networks if not network_problem(each))
