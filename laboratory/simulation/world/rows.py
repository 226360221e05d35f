"""Checks the simulated etcd after each write: the nodes' pod CIDRs, and the operator's warnings."""

from collections.abc import Callable, Iterator, Mapping
from ipaddress import IPv4Address, IPv4Network
from typing import Any, Final, TypeVar

import msgspec

from cilia.abi import maps
from cilia.contracts.ids import Revision
from cilia.contracts.keys import Keys
from cilia.contracts.tables import Endpoint, Finding, Node, Pool
from cilia.model.consistency import check_blocks, check_endpoints
from cilia.store.kvstore.operations import prefix_end
from laboratory.simulation.cluster import CLUSTER, Cluster
from laboratory.simulation.world.model import Model, Pod
from services.ipam.cache import IpamCache
from services.ipam.usage import pool_usages
from services.operator.findings import pool_warnings

T = TypeVar("T")
KEYS: Final = Keys(CLUSTER)
BLOCKS: Final = (KEYS.nodes, KEYS.pools)
POOL_SHARE: Final = 0.1
"""Pool usage above which the operator warns. It is low, so that the operator keeps writing."""


class Rows:
    """Checks that each block has one node and a pool, and that only the leader writes warnings.

    Args:
        broken: Called with a description of each violation.
    """

    def __init__(self, cluster: Cluster, model: Model, broken: Callable[[str], None]) -> None:
        self._cluster = cluster
        self._model = model
        self._broken = broken
        cluster.etcd.written = self.look

    def look(self, writer: str, revision: int) -> None:
        """Check the keys that a process has written since a revision."""
        root = KEYS.root
        events = self._cluster.disk.store.events(revision, root.encode(), prefix_end(root))
        keys = [event.kv.key.decode() for event in events]
        if any(key.startswith(KEYS.findings) for key in keys) and self._cluster.leader("operator") != writer:
            self._broken(f"{writer} writes findings, though {self._cluster.leader('operator')} is elected")
        if any(key.startswith(BLOCKS) for key in keys):
            values = self._cluster.keys()
            nodes = _rows(values, KEYS.nodes, Node).values()
            self._model.absent.update(node.name for node in nodes if node.is_absent)
            for wrong in check_blocks(_rows(values, KEYS.pools, Pool), nodes):
                self._broken(f"{wrong.subject}: {wrong.text}, after a write of {writer}")
            for pod in self._model.pods.values():
                pod.is_lost |= bool(pod.address) and any(_takes_address(node, pod) for node in nodes)


def _takes_address(node: Node, pod: Pod) -> bool:
    """Return True if a node's blocks leave a pod no right to its address."""
    address, blocks = IPv4Address(pod.address), [IPv4Network(cidr) for cidr in node.pod_cidrs]
    if node.name == pod.node:
        return bool(blocks) and address == blocks[0][1]  # the node's gateway
    return any(address in block for block in blocks)


def has_all_rows(cluster: Cluster) -> bool:
    """Return True if etcd has every node, and every pod that a node has connected."""
    values = cluster.keys()
    stored = {(row.node, row.id) for row in _rows(values, KEYS.endpoints, Endpoint).values()}
    connected = {
        (name, entry.id)
        for name, node in cluster.nodes.items()
        for _, entry in node.objects.map(maps.ENDPOINTS).items()
    }
    return connected <= stored and cluster.nodes.keys() <= _rows(values, KEYS.nodes, Node).keys()


def contradictions(cluster: Cluster) -> Iterator[str]:
    """Describe how etcd's rows contradict each other or the operator's warnings."""
    values = cluster.keys()
    pools, nodes = _rows(values, KEYS.pools, Pool), _rows(values, KEYS.nodes, Node).values()
    for wrong in check_endpoints(pools, nodes, _rows(values, KEYS.endpoints, Endpoint).values()):
        yield f"{wrong.subject}: {wrong.text}"
    yield from (f"{node.name} is absent" for node in nodes if node.is_absent)
    cache = IpamCache(KEYS)
    for key, value in values.items():
        cache.put(key, value, Revision(1))
    wanted = pool_warnings(pool_usages(cache, int(cluster.wall() * 1e9)), POOL_SHARE)
    told = {name: row.text for name, row in _rows(values, KEYS.findings, Finding).items()}
    if told != {f"pool/{name}": text for name, text in wanted.items()}:
        yield f"the operator tells {told}, and not {wanted}"


def _rows(values: Mapping[str, bytes], prefix: str, kind: type[T]) -> dict[str, T]:
    decode: Callable[[Any], T] = msgspec.json.Decoder(kind).decode
    return {key.removeprefix(prefix): decode(value) for key, value in values.items() if key.startswith(prefix)}
