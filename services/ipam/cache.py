"""In-memory copy of the nodes, pod address pools and address blocks in etcd. No I/O.

Only one task updates this cache. It may lag behind etcd, so the transaction that gives a block to a
node checks again that the block is free.
"""

from collections.abc import Iterable, Mapping
from copy import copy
from ipaddress import ip_address
from typing import Any, Final, NamedTuple, Self

import msgspec

from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.keys import Block, FormerGrant, Keys
from cilia.contracts.mesh import Membership, Remote
from cilia.contracts.node_labels import NodeLabels
from cilia.contracts.pod_pools import PodPoolSpec
from cilia.contracts.service_objects import ServiceObject
from cilia.contracts.tables import NODES, POOLS, STALE_NODES, Node, Pool, Staleness
from cilia.model.allocation.pod_pools import check_stored
from cilia.runtime.concurrency.notify import Wakeup
from cilia.store.replica.cache import RowChange
from cilia.store.replica.live_rows import LiveRows
from services.ipam.encryption.cache import EncryptionCache
from services.ipam.errors import NoSuchPool
from services.ipam.pools import AddressPool

_NODE_DECODER: Final = msgspec.json.Decoder(Node)
_NODE_LABELS_DECODER: Final = msgspec.json.Decoder(NodeLabels)
_POOL_DECODER: Final = msgspec.json.Decoder(Pool)
_BLOCK_DECODER: Final = msgspec.json.Decoder(Block)
_STALENESS_DECODER: Final = msgspec.json.Decoder(Staleness)
_PREVIOUS_GRANT: Final = msgspec.json.Decoder(FormerGrant)


Change = RowChange[Any, Any]


def read_node(value: bytes) -> Node:
    """Decode and validate a node's row before it is distributed to the agents.

    Raises:
        ValueError, msgspec.DecodeError: The value is not a node, or has an invalid address.
    """
    row = _NODE_DECODER.decode(value)
    for address in (row.ipv4, row.ipv6, *row.gateways, *row.addresses):
        ip_address(address or row.ipv4)
    return row


def _read_pool_object(name: str, value: bytes) -> PodPoolSpec:
    spec = msgspec.json.decode(value, type=ServiceObject).spec
    if not isinstance(spec, PodPoolSpec) or spec.name != name:
        raise ValueError(f"the etcd key contains a different object, {spec.key}")
    check_stored(spec)
    for family in spec.families:
        AddressPool.from_row(name, family)
    return spec


class StaleMark(NamedTuple):
    """Mark of a stale node, and the revision that wrote it."""

    row: Staleness
    revision: Revision


class LastGrant(NamedTuple):
    """The record of a node's most recent blocks, and the revision that wrote it."""

    row: FormerGrant
    revision: Revision


class IpamCache:
    """The nodes, the pools, and the owner of each block."""

    def __init__(self, keys: Keys) -> None:
        self._keys = keys
        self._objects_prefix = f"{keys.services}{PodPoolSpec.kind}//"
        own = (keys.nodes, keys.pools, keys.blocks, keys.former_grants, keys.stale, keys.node_labels)
        self.encryption = EncryptionCache(keys)
        self.prefixes = (*own, self._objects_prefix, keys.remotes, *self.encryption.prefixes)
        """The etcd key prefixes that this cache needs."""
        self._known_pools: dict[str, AddressPool] = {}
        self.pools_changed = Wakeup()
        """Set when a pool or a CiliumPodIPPool changes."""
        self.has_absent = Wakeup()
        """Set when a node may have become absent."""
        self.clear()

    def clear(self) -> None:
        """Discard all state before a full reload from etcd."""
        self.encryption.clear()
        self.nodes: dict[NodeName, Node] = {}
        """The registered nodes."""
        self.agents: set[NodeName] = set()
        """The registered nodes that do not run Cilium."""
        self.absent: set[NodeName] = set()
        """The nodes whose pods a rebuilt etcd lacks."""
        self.pools: dict[str, AddressPool] = {}
        """The pools."""
        self.pool_values: dict[str, bytes] = {}
        """Each pool as etcd stores it, so that a grant can require that it has not changed."""
        self._blocks: dict[str, Block] = {}
        self._taken: dict[str, set[str]] = {}
        self.former_grants: dict[NodeName, LastGrant] = {}
        """The most recent blocks of each node, including removed nodes."""
        self.stale: dict[NodeName, StaleMark] = {}
        """Nodes whose agents have stopped sending heartbeats."""
        self.node_labels: dict[NodeName, NodeLabels] = {}
        """Labels of the Kubernetes Nodes."""
        self.pool_objects: dict[str, PodPoolSpec | None] = {}
        """The CiliumPodIPPools by name; None if one is unreadable, so that its pools stay."""
        self.remotes: dict[str, Membership] = {}
        self.revision = Revision(0)
        """Revision of the latest write that the cache has."""

    def blank(self) -> Self:
        """Return an empty cache with the same notifications."""
        blank = copy(self)
        blank.encryption, blank._known_pools = copy(self.encryption), dict(self._known_pools)
        blank.clear()
        return blank

    def adopt(self, loaded: Self) -> Iterable[None]:
        """Take over the state of a loaded cache. The old state is small enough to free at once."""
        vars(self).update(vars(loaded))
        self.has_absent.set()
        self.pools_changed.set()
        self.encryption.changed.set()
        return ()

    @property
    def live_rows(self) -> LiveRows:
        """Nodes, labels, blocks, pools and the encryption plan, which a restore must not undo."""
        keys = self._keys
        prefixes = (keys.nodes, keys.pools, keys.blocks, keys.former_grants, keys.node_labels, keys.encryption)
        return LiveRows(prefixes, self._rows_to_restore)

    def _rows_to_restore(self) -> dict[str, bytes]:
        rows = {
            **{self._keys.node(name): node for name, node in self.nodes.items()},
            **{self._keys.pool(name): pool.row for name, pool in self.pools.items()},
            **self._blocks,
            **{self._keys.node_labels + name: labels for name, labels in self.node_labels.items()},
            **{self._keys.former_grant(name): memory.row for name, memory in self.former_grants.items()},
        }
        return {key: msgspec.json.encode(row) for key, row in rows.items()} | self.encryption.stored

    @property
    def lost_pools(self) -> Mapping[str, AddressPool]:
        """Previously seen pools whose etcd keys are missing.

        A CiliumPodIPPool's pool without blocks is not included, because the object decides whether
        that pool exists.
        """
        missing = ((name, pool) for name, pool in self._known_pools.items() if name not in self.pools)
        return {name: pool for name, pool in missing if pool.row.is_configured or self._taken.get(name)}

    @property
    def blocks(self) -> Iterable[Block]:
        """The granted blocks."""
        return self._blocks.values()

    def granted_blocks(self, pool: str) -> frozenset[str]:
        """Return the granted blocks of a pool."""
        return frozenset(self._taken.get(pool, ()))

    def pool_of(self, cidr: str) -> str | None:
        """Return the name of the pool that ``cidr`` is a block of, if any."""
        return next((name for name, pool in self.pools.items() if pool.contains(cidr)), None)

    def require_pool_of(self, cidr: str) -> str:
        """Like :meth:`pool_of`, but raise NoSuchPool if there is none."""
        if (pool := self.pool_of(cidr)) is None:
            raise NoSuchPool(cidr, tuple(self.pools))
        return pool

    def block_key(self, cidr: str) -> str:
        """Return the etcd key of a block of any pool."""
        return self._keys.block(self.require_pool_of(cidr), cidr)

    def is_pod_address(self, address: str) -> bool:
        """Return True if an address is in a pod pool and is not excluded."""
        return any(pool.block_of(address) and not pool.excludes(address) for pool in self.pools.values())

    def reclaimable_blocks(self, node: NodeName, claimed: Iterable[str] = ()) -> tuple[str, ...]:
        """Return the blocks that a returning node can get back.

        These are its previous blocks in their original order, and then the ``claimed`` blocks,
        except those of other nodes. A block that is still cached as this node's is included,
        because the cache may not have seen the node's removal yet.
        """
        memory = self.former_grants.get(node)
        previous = dict.fromkeys((*(memory.row.cidrs if memory else ()), *claimed))
        return tuple(cidr for cidr in previous if self.block_owner(cidr) in (None, node))

    def block_owner(self, cidr: str) -> NodeName | None:
        """Return a block's node; None if the block is free, and an empty name if it is in no
        pool.
        """
        pool = self.pool_of(cidr)
        if pool is None:
            return NodeName("")
        block = self._blocks.get(self._keys.block(pool, cidr))
        return block.node if block else None

    def blocks_of_absent_nodes(self, node: NodeName) -> set[str]:
        """Return the blocks that absent nodes other than ``node`` had."""
        absent = (each.row for other, each in self.former_grants.items() if other not in self.nodes and other != node)
        return {cidr for row in absent for cidr in row.cidrs}

    def put(self, key: str, value: bytes, revision: Revision) -> Iterable[Change]:
        """Apply a write of an etcd key, and return the resulting row changes."""
        keys = self._keys
        self.revision = max(self.revision, revision)
        if key.startswith(keys.nodes):
            return (self._put_node(read_node(value)),)
        if key.startswith(keys.pools):
            name, row = key.removeprefix(keys.pools), _POOL_DECODER.decode(value)
            self.pools[name] = self._known_pools[name] = AddressPool.from_row(name, row)
            self.pool_values[name] = value
            self.pools_changed.set()
            return (RowChange(POOLS, name, row),)
        if key.startswith(keys.stale):
            silent, mark = NodeName(key.removeprefix(keys.stale)), _STALENESS_DECODER.decode(value)
            self.stale[silent] = StaleMark(mark, revision)
            return (RowChange(STALE_NODES, silent, mark),)
        if key.startswith(keys.blocks):
            block = _BLOCK_DECODER.decode(value)
            self._blocks[key] = block
            self._taken.setdefault(block.pool, set()).add(block.cidr)
        elif key.startswith(keys.former_grants):
            name = NodeName(key.removeprefix(keys.former_grants))
            self.former_grants[name] = LastGrant(_PREVIOUS_GRANT.decode(value), revision)
        elif key.startswith(keys.node_labels):
            self.node_labels[NodeName(key.removeprefix(keys.node_labels))] = _NODE_LABELS_DECODER.decode(value)
        elif key.startswith(keys.remotes):
            self.remotes[key] = msgspec.json.decode(value, type=Remote).membership
            self.encryption.changed.set()
        elif key.startswith(self.encryption.prefixes):
            self.encryption.put(key, value, revision)
        elif key.startswith(self._objects_prefix):
            name = key.removeprefix(self._objects_prefix)
            self.pool_objects[name] = None
            self.pool_objects[name] = _read_pool_object(name, value)
            self.pools_changed.set()
        return ()

    def _put_node(self, node: Node) -> Change:
        self.encryption.replace_node(self.nodes.get(node.name), node)
        self.nodes[node.name] = node
        (self.agents.discard if node.runs_cilium else self.agents.add)(node.name)
        self.absent.discard(node.name)
        if node.is_absent:
            self.absent.add(node.name)
            self.has_absent.set()
        return RowChange(NODES, node.name, node)

    def delete(self, key: str) -> Iterable[Change]:
        """Apply the deletion of an etcd key, and return the resulting row changes."""
        keys = self._keys
        if key.startswith(keys.nodes):
            name = NodeName(key.removeprefix(keys.nodes))
            self.encryption.replace_node(self.nodes.pop(name, None), None)
            self.agents.discard(name)
            self.absent.discard(name)
            return (RowChange(NODES, name, None),)
        if key.startswith(keys.pools):
            pool = key.removeprefix(keys.pools)
            self.pools.pop(pool, None)
            self.pool_values.pop(pool, None)
            self.pools_changed.set()
            return (RowChange(POOLS, pool, None),)
        if key.startswith(keys.stale):
            silent = NodeName(key.removeprefix(keys.stale))
            self.stale.pop(silent, None)
            return (RowChange(STALE_NODES, silent, None),)
        if key.startswith(keys.blocks):
            block = self._blocks.pop(key, None)
            if block is not None:
                self._taken[block.pool].discard(block.cidr)
        elif key.startswith(keys.former_grants):
            self.former_grants.pop(NodeName(key.removeprefix(keys.former_grants)), None)
        elif key.startswith(keys.node_labels):
            self.node_labels.pop(NodeName(key.removeprefix(keys.node_labels)), None)
        elif key.startswith(keys.remotes):
            self.remotes.pop(key, None)
            self.encryption.changed.set()
        elif key.startswith(self.encryption.prefixes):
            self.encryption.delete(key)
        elif key.startswith(self._objects_prefix):
            self.pool_objects.pop(key.removeprefix(self._objects_prefix), None)
            self.pools_changed.set()
        return ()
