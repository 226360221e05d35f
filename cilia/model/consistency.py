"""Checks that IP pools, the nodes' address blocks and pod addresses are consistent. No I/O.

Transactions normally guarantee this. An inconsistency comes from a direct write to etcd, a bug or
etcd corruption, and could make nodes send packets to the wrong pod.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

from cilia.contracts.ids import NodeName
from cilia.contracts.tables import Endpoint, Node, Pool

_parse_network: Final = lru_cache(maxsize=65_536)(ip_network)


class Contradiction(NamedTuple):
    """An inconsistency in the cluster's address allocations."""

    subject: str
    """The affected block or address."""
    text: str


def check_blocks(pools: Mapping[str, Pool], nodes: Iterable[Node]) -> Iterator[Contradiction]:
    """Yield an inconsistency for each block that overlaps another block, or is in no pool."""
    held = sorted(
        ((_parse_network(cidr), node.name) for node in nodes for cidr in node.pod_cidrs),
        key=lambda each: (each[0].version, int(each[0][0]), each[0].prefixlen),
    )
    networks = [_parse_network(cidr) for pool in pools.values() for cidr in pool.cidrs]
    widest = None
    for block, name in held:
        if widest is not None and block.version == widest[0].version and block[0] in widest[0]:
            yield Contradiction(str(block), f"assigned to node {name}, but overlaps {widest[0]} of node {widest[1]}")
        else:
            widest = block, name
        if not any(block[0] in network and block[-1] in network for network in networks):
            yield Contradiction(str(block), f"assigned to node {name}, but not in any pool")


def check_endpoints(
    pools: Mapping[str, Pool], nodes: Iterable[Node], endpoints: Iterable[Endpoint]
) -> Iterator[Contradiction]:
    """Yield an inconsistency for each pod address that is duplicated or must not be assigned."""
    members = {node.name: node for node in nodes}
    excluded = [_parse_network(cidr) for pool in pools.values() for cidr in pool.excluded]
    owners: dict[str, str] = {}
    for endpoint in endpoints:
        pod = f"{endpoint.namespace}/{endpoint.name} on {endpoint.node}"
        for address in filter(None, (endpoint.ipv4, endpoint.ipv6)):
            previous = owners.setdefault(address, pod)
            if previous != pod:
                yield Contradiction(address, f"assigned to both pods {previous} and {pod}")
            reason = _address_problem(address, endpoint.node, members.get(endpoint.node))
            if reason:
                yield Contradiction(address, f"assigned to pod {pod}, but {reason}")
            if any(ip_address(address) in network for network in excluded):
                yield Contradiction(address, f"assigned to pod {pod}, but excluded from its pool")


def _address_problem(address: str, name: NodeName, node: Node | None) -> str:
    if node is None:
        return f"there is no such node; 'cilia node delete {name}' removes what is left of it"
    blocks: Sequence[str] = node.pod_cidrs
    if not any(ip_address(address) in _parse_network(cidr) for cidr in blocks):
        return f"outside the node's address blocks: {', '.join(blocks) or 'none'}"
    return "it is the gateway of the node's pods" if address in node.gateways else ""
