"""Builds the etcd rows of simulated nodes and pods. Tests compare them with real components'
rows.
"""

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from bench.scale.population import SimulatedPod, node_name
from cilia.contracts.keys import Block, FormerGrant, Keys
from cilia.contracts.labels import canonical
from cilia.contracts.tables import Endpoint, Node

POOL: Final = "default"
"""Pool of ipam, 10.0.0.0/8 in blocks of /24."""
Rows = Iterator[tuple[str, bytes]]
"""Keys and values."""


def node_row(number: int) -> Node:
    """Return the row of a registered node."""
    ipv4 = f"172.{16 + (number >> 16)}.{number >> 8 & 255}.{number & 255}"
    return Node(node_name(number), ipv4, pod_cidrs=(block_of(number),), addresses=(ipv4,))


def _prefix_of(node: int) -> str:
    """Skip each /16 in which ipam places the block of a real node, by a hash of its name."""
    second, third = divmod(node, 256)
    for skipped in (4, 37, 68):
        second += second >= skipped
    return f"10.{second}.{third}"


def block_of(node: int) -> str:
    """Return a node's block of pod addresses."""
    return f"{_prefix_of(node)}.0/24"


def address_of(pod: SimulatedPod) -> str:
    """Return a pod's address. The block's first two are the network address and the gateway."""
    return f"{_prefix_of(pod.node)}.{pod.id + 1}"


def endpoint_row(pod: SimulatedPod) -> Endpoint:
    """Return a pod's row, as its agent sends it."""
    place = node_name(pod.node), pod.id, pod.identity, address_of(pod)
    return Endpoint(*place, namespace=pod.namespace, name=pod.name, probe_ports=())


def stored_row(pod: SimulatedPod) -> Endpoint:
    """Return a pod's row, as the identity component stores it."""
    return msgspec.structs.replace(endpoint_row(pod), omitted_labels=())


def rows_of_node(keys: Keys, number: int) -> Rows:
    """Yield what ipam writes for a node."""
    row = node_row(number)
    (cidr,) = row.pod_cidrs
    yield keys.node(row.name), msgspec.json.encode(row)
    yield keys.former_grant(row.name), msgspec.json.encode(FormerGrant(row.pod_cidrs))
    yield keys.block(POOL, cidr), msgspec.json.encode(Block(cidr, row.name, POOL))


def rows_of_pods(keys: Keys, pods: Iterable[SimulatedPod]) -> Rows:
    """Yield the rows that the identity component writes for pods with new identities."""
    written = set()
    for pod in pods:
        if pod.identity not in written:
            written.add(pod.identity)
            labels = canonical(pod.labels)
            yield keys.identity(pod.identity), labels.encode()
            yield keys.identity_value(labels), str(pod.identity).encode()
        row = stored_row(pod)
        yield keys.endpoint(row.node, row.id), msgspec.json.encode(row)
