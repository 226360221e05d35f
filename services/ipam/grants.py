"""Registers nodes, and allocates blocks of pod addresses to them.

Each allocation is an etcd transaction, so no block goes to two nodes. A node keeps its blocks until
it is removed (:mod:`services.ipam.removal`). If a removed node returns, it preferably gets its
previous blocks, which are remembered under a separate key.

Each registration has an ID, the *incarnation*: the etcd revision that created the node's key.
Requests with the ID of an earlier registration are rejected.
"""

import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from ipaddress import ip_address, ip_network
from random import Random
from typing import Final, NamedTuple, TypeVar

import msgspec

from cilia.contracts.ids import Incarnation, NodeName, Revision, history_of
from cilia.contracts.ipam import ClaimSubnet, Granted, GrowBlocks, RegisterNode
from cilia.contracts.keys import Block, FormerGrant, Keys
from cilia.contracts.pod_pools import SUBNET_PREFIX
from cilia.contracts.tables import Endpoint, Node
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import NotRegistered, TooContended
from cilia.store.kvstore import Compare, Etcd, Txn, absent, delete, get, put, unchanged, unchanged_prefix, value_is
from services.ipam.cache import IpamCache
from services.ipam.errors import (
    AddressNotFree,
    BadField,
    BlockInUse,
    BlockNotOwned,
    BlockQuotaExceeded,
    BlockTaken,
    NodeConflict,
    NoSuchNode,
    NoSuchPool,
    PodsNotHeld,
    PoolExhausted,
    WrongFamily,
)
from services.ipam.pools import AddressPool, check_assigned, choose_block
from services.ipam.subnets import subnet_pool

T = TypeVar("T")
ATTEMPTS: Final = 20
FIRST_BACKOFF_SECONDS: Final = 0.002
MAX_BACKOFF_SECONDS: Final = 0.1

_NODE: Final = msgspec.json.Decoder(Node)
_ENDPOINT_DECODER: Final = msgspec.json.Decoder(Endpoint)


class Registration(NamedTuple):
    """A node's row as etcd holds it, and the revision of its last change."""

    row: Node
    incarnation: Incarnation
    revision: Revision


@dataclass(frozen=True, slots=True)
class BlockAllocator:
    """Carries out registrations and grants."""

    etcd: Etcd
    keys: Keys
    cache: IpamCache
    random: Random
    is_rebuilt: Callable[[], bool] = bool
    """Returns True if etcd was rebuilt. A node of an earlier history is then absent at first."""

    async def register(self, request: RegisterNode) -> Registration:
        """Register a node. A node that is already registered keeps its incarnation and blocks.

        Raises:
            BadField: The node's address is in a pod pool, or a podCIDR is not a block of its pools.
            BlockTaken: A podCIDR belongs to another node.
            NodeConflict: The name is registered with another address. A request with the current
                incarnation may change the address.
            NoSuchPool, WrongFamily: A requested pool cannot be used.
            PodsNotHeld: The node has no row, and the request sets ``has_unheld_pods``.
            PoolExhausted: No block is free for a node that never had a block.
            TooContended, Unavailable: The caller should retry.
        """
        for field, address in (("ipv4", request.ipv4), ("ipv6", request.ipv6)):
            if address and self.cache.is_pod_address(address):
                raise BadField(field, address, "a node address must not be inside a pod address pool")
        if request.assigned:
            check_assigned(request.assigned, self._pools_of(request))
        lost: set[str] = set()

        async def attempt(found: Registration | None) -> Registration | None:
            if found is None:
                return await self._register_new(request, lost)
            if (
                found.row.ipv4 != request.ipv4
                and found.incarnation != request.incarnation
                and not found.row.runs_cilium
            ):
                raise NodeConflict(request.name, held_by=found.row.ipv4, claimed_by=request.ipv4)
            return await self._register_again(found, request, lost)

        return await self._retry(request.name, attempt, f"register node {request.name}")

    async def find(self, name: NodeName) -> Registration | None:
        """Read a node's row from etcd."""
        found = await self.etcd.get(self.keys.node(name))
        if found is None:
            return None
        return Registration(_NODE.decode(found.value), Incarnation(found.create_revision), Revision(found.mod_revision))

    async def grant_block(self, request: GrowBlocks) -> Granted:
        """Grant a node another block, or repeat an earlier grant that the node has not received.

        Raises:
            NotRegistered: The incarnation is outdated.
            AddressNotFree: The requested address cannot be allocated to this node.
            BlockQuotaExceeded: The node has reached its limit of blocks.
            NoSuchPool, PoolExhausted, TooContended, Unavailable: See :meth:`register`.
        """
        node, incarnation = request.node, request.incarnation
        lost: set[str] = set()

        async def attempt(found: Registration | None) -> Granted | None:
            if found is None or found.incarnation != incarnation:
                raise NotRegistered(node, incarnation)
            unreported = self._unreported_block(found.row, request)
            if unreported:
                return Granted(unreported, found.revision)
            cidr = self._block_containing(request.address, lost) or self._choose_block(request.pool, node, lost)
            if not self._within_quota(found.row.pod_cidrs, (cidr,)):
                pool = self._pool(self.cache.require_pool_of(cidr))
                raise BlockQuotaExceeded(node=node, pool=pool.name, share=pool.block_quota)
            row = msgspec.structs.replace(found.row, pod_cidrs=(*found.row.pod_cidrs, cidr))
            revision = await self._write(row, modified=found.revision, granted=(cidr,), lost=lost)
            return None if revision is None else Granted(cidr, revision)

        return await self._retry(node, attempt, f"allocate another block to node {node}")

    async def grant_subnet(self, request: ClaimSubnet, allowed: Sequence[str]) -> Granted:
        """Grant a node the subnet of a Docker network (:mod:`~.subnets`).

        Raises:
            BadField: The subnet is not within ``allowed``, or is in use.
            NotRegistered, TooContended, Unavailable: See :meth:`grant_block`.
        """
        keys, node, cidr = self.keys, request.node, request.cidr

        async def attempt(found: Registration | None) -> Granted | None:
            if found is None or found.incarnation != request.incarnation:
                raise NotRegistered(node, request.incarnation)
            pool = subnet_pool(self.cache, found.row, cidr, allowed)
            if cidr in found.row.pod_cidrs:
                return Granted(cidr, found.revision)
            row, block = (
                msgspec.structs.replace(found.row, pod_cidrs=(*found.row.pod_cidrs, cidr)),
                keys.block(pool.name, cidr),
            )
            compare = [unchanged(keys.node(node), found.revision), absent(block)]
            compare += [unchanged_prefix(each, self.cache.revision) for each in (keys.pools, keys.remotes)]
            rows = {
                keys.pool(pool.name): pool.row,
                block: Block(cidr, node, pool.name, time.time_ns()),
                keys.node(node): row,
                keys.former_grant(node): FormerGrant(row.pod_cidrs),
            }
            writes = [put(key, msgspec.json.encode(value)) for key, value in rows.items()]
            if (outcome := await self.etcd.txn(Txn(compare, writes))).succeeded:
                return Granted(cidr, Revision(outcome.revision))
            if (owner := self.cache.block_owner(cidr)) and owner != node:
                raise BadField("subnet", cidr, f"a Docker network on node {owner} has it; choose another subnet")
            return None

        return await self._retry(node, attempt, f"allocate subnet {cidr} to node {node}")

    async def store_addresses(self, node: NodeName, incarnation: Incarnation, addresses: tuple[str, ...]) -> Revision:
        """Store the addresses of a node's devices. An unchanged row is not written.

        Addresses in pod pools are ignored, because the node could use them to capture pod traffic.

        Raises:
            NotRegistered: The incarnation is outdated.
            TooContended, Unavailable: The caller should retry.
        """
        own = tuple(address for address in addresses if not self.cache.is_pod_address(address))
        return await self.update(node, incarnation, lambda row: msgspec.structs.replace(row, addresses=own))

    async def update(self, node: NodeName, incarnation: Incarnation, change: Callable[[Node], Node]) -> Revision:
        """Change fields of a node's row other than its blocks. An unchanged row is not written.

        Raises:
            NotRegistered: ``incarnation`` is not the node's.
            TooContended, Unavailable: The caller should retry.
        """

        async def attempt(found: Registration | None) -> Revision | None:
            if found is None or found.incarnation != incarnation:
                raise NotRegistered(node, incarnation)
            row = change(found.row)
            return found.revision if row == found.row else await self._write(row, modified=found.revision)

        return await self._retry(node, attempt, f"update node {node}")

    async def drain(self, node: NodeName, **flags: bool) -> Revision:
        """Set or clear a node's flag ``draining`` or ``is_cordoned``.

        Raises:
            NoSuchNode: The node is not registered.
            TooContended, Unavailable: The caller should retry.
        """

        async def attempt(found: Registration | None) -> Revision | None:
            if found is None:
                raise NoSuchNode(node)
            row = msgspec.structs.replace(found.row, **flags)
            return found.revision if row == found.row else await self._write(row, modified=found.revision)

        return await self._retry(node, attempt, f"update the drain state of node {node}")

    async def release_block(self, node: NodeName, cidr: str) -> Revision:
        """Release one of a node's blocks, provided that no endpoint has an address in it.

        Raises:
            BlockNotOwned: The node does not own the block.
            BlockInUse: A pod has an address in the block.
            TooContended, Unavailable: The caller should retry.
        """
        endpoints = self.keys.endpoints_of(node)

        async def attempt(found: Registration | None) -> Revision | None:
            if found is None or cidr not in found.row.pod_cidrs:
                raise BlockNotOwned(node, cidr)
            records, at = await self.etcd.range(endpoints)
            _check_unused(cidr, (_ENDPOINT_DECODER.decode(record.value) for record in records))
            row = msgspec.structs.replace(found.row, pod_cidrs=tuple(c for c in found.row.pod_cidrs if c != cidr))
            no_new_pod = unchanged_prefix(endpoints, at)
            return await self._write(row, modified=found.revision, returned=(cidr,), conditions=(no_new_pod,))

        return await self._retry(node, attempt, f"release block {cidr} of node {node}")

    async def _register_new(self, request: RegisterNode, lost: set[str]) -> Registration | None:
        """Register a node that has no row; None if another registration or grant came first."""
        if request.has_unheld_pods:
            raise PodsNotHeld(request.name)
        cidrs = self._additional_blocks(request, (), lost)
        row = Node(request.name, request.ipv4, request.ipv6, request.labels, cidrs, has_envoy=request.has_envoy)
        is_absent = bool(request.blocks) and history_of(request.incarnation) < self.etcd.history and self.is_rebuilt()
        row = msgspec.structs.replace(
            row,
            in_kubernetes=request.in_kubernetes,
            routing=request.routing,
            is_absent=is_absent,
            has_host_firewall=request.has_host_firewall,
            has_egress_gateway=request.has_egress_gateway,
            runs_cilium=request.runs_cilium,
            cilium_routers=request.cilium_routers,
            keeps_pod_addresses=request.keeps_pod_addresses,
        )
        revision = await self._write(row, modified=None, granted=cidrs, lost=lost)
        return None if revision is None else Registration(row, Incarnation(revision), revision)

    async def _register_again(self, found: Registration, request: RegisterNode, lost: set[str]) -> Registration | None:
        """Update a node that registers again, keeping its incarnation. None means: try again."""
        previous = found.row.pod_cidrs
        if request.assigned and (returned := [cidr for cidr in previous if cidr not in request.assigned]):
            # Release the old blocks first, because Kubernetes may have swapped two nodes' podCIDRs.
            row = msgspec.structs.replace(found.row, pod_cidrs=tuple(c for c in previous if c not in returned))
            await self._write(row, modified=found.revision, returned=returned)
            return None
        granted = self._additional_blocks(request, previous, lost)
        cidrs = (*previous, *granted)
        row = msgspec.structs.replace(
            found.row,
            ipv4=request.ipv4,
            ipv6=request.ipv6,
            labels=request.labels,
            pod_cidrs=cidrs,
            in_kubernetes=request.in_kubernetes,
            routing=request.routing,
            has_envoy=request.has_envoy,
            has_host_firewall=request.has_host_firewall,
            has_egress_gateway=request.has_egress_gateway,
            runs_cilium=request.runs_cilium,
            cilium_routers=request.cilium_routers,
            keeps_pod_addresses=request.keeps_pod_addresses,
            is_absent=found.row.is_absent and not request.runs_cilium,
            # Keys were accepted for one address. The new address may belong to another node.
            wireguard=found.row.wireguard if request.ipv4 == found.row.ipv4 else (),
        )
        if row == found.row:
            return found
        revision = await self._write(row, modified=found.revision, granted=granted, lost=lost)
        return None if revision is None else Registration(row, found.incarnation, revision)

    async def _write(
        self,
        row: Node,
        *,
        modified: Revision | None,
        granted: Sequence[str] = (),
        returned: Sequence[str] = (),
        conditions: Sequence[Compare] = (),
        lost: set[str] | None = None,
    ) -> Revision | None:
        """Write a node's row, and grant and release blocks, in one transaction.

        Args:
            modified: The revision that the row must still have; None if it must not exist.
            conditions: Additional conditions of the transaction.
            lost: Receives the blocks in ``granted`` that turn out to be taken.

        Returns:
            The revision, or None if the row or a block has changed, or a condition failed.
        """
        node = self.keys.node(row.name)
        blocks = {cidr: self.cache.block_key(cidr) for cidr in granted}
        compare = [absent(node) if modified is None else unchanged(node, modified)]
        compare += [*(absent(key) for key in blocks.values()), *conditions]
        # The cache that chose the blocks may not know yet that their pool was deleted or replaced.
        pools = dict.fromkeys(map(self.cache.require_pool_of, granted))
        compare += [value_is(self.keys.pool(pool), self.cache.pool_values[pool]) for pool in pools]
        ops = [
            put(node, msgspec.json.encode(row)),
            put(self.keys.former_grant(row.name), msgspec.json.encode(FormerGrant(row.pod_cidrs))),
            *([delete(self.keys.stale_node(row.name))] if row.runs_cilium else ()),
            *(put(key, self._block_value(cidr, row.name)) for cidr, key in blocks.items()),
            *(delete(self.cache.block_key(cidr)) for cidr in returned),
            *(
                delete(self.keys.pool(name))
                for name in map(self.cache.require_pool_of, returned)
                if name.startswith(SUBNET_PREFIX)
            ),
        ]
        outcome = await self.etcd.txn(Txn(compare, ops, [get(key) for key in blocks.values()]))
        if outcome.succeeded:
            return Revision(outcome.revision)
        if lost is not None:
            lost.update(cidr for cidr, key in blocks.items() if outcome.value(key) is not None)
        return None

    def _additional_blocks(self, request: RegisterNode, held: Sequence[str], lost: set[str]) -> tuple[str, ...]:
        """Return the blocks that a registration grants in addition to ``held``."""
        if not request.assigned:
            regained = self._reclaimable_blocks(request, held, lost)
            return (*regained, *self._choose_missing(request, (*held, *regained), lost))
        wanted = tuple(cidr for cidr in request.assigned if cidr not in held)
        for cidr in lost.intersection(wanted):
            raise BlockTaken(cidr, self.cache.block_owner(cidr) or "")
        return wanted

    def _pools_of(self, request: RegisterNode) -> tuple[AddressPool, ...]:
        """Return the pools that a node requests, with the IPv4 pool first."""
        wanted = {"pool": (request.pool, 4), "pool6": (request.pool6, 6)}
        for field, (name, version) in wanted.items():
            if name and self._pool(name, field).version != version:
                raise WrongFamily(field, name, version)
        return tuple(self._pool(name) for name, _ in wanted.values() if name)

    def _reclaimable_blocks(self, request: RegisterNode, held: Sequence[str], lost: set[str]) -> tuple[str, ...]:
        """Return a node's recorded or claimed previous blocks that are free and not in ``held``."""
        known = self.cache.reclaimable_blocks(request.name, request.blocks)
        return self._within_quota(held, (cidr for cidr in known if cidr not in lost and cidr not in held))

    def _within_quota(self, held: Sequence[str], wanted: Iterable[str]) -> tuple[str, ...]:
        """Return the ``wanted`` blocks that fit within the per-node limit, in addition to
        ``held``.
        """
        had, found = Counter(map(self.cache.pool_of, held)), list[str]()
        for cidr in wanted:
            name = self.cache.require_pool_of(cidr)
            had[name] += 1
            if had[name] <= self._pool(name).block_quota:
                found.append(cidr)
        return tuple(found)

    def _choose_missing(self, request: RegisterNode, cidrs: Sequence[str], lost: set[str]) -> tuple[str, ...]:
        """Choose a block from each requested pool in which the node has no block yet."""
        present = {self.cache.pool_of(cidr) for cidr in cidrs}
        missing = [pool.name for pool in self._pools_of(request) if pool.name not in present]
        try:
            return tuple(self._choose_block(name, request.name, lost) for name in missing)
        except PoolExhausted:
            if not request.blocks:
                raise
            return ()  # register without a block, so that the node learns that it lost its old blocks

    def _unreported_block(self, row: Node, request: GrowBlocks) -> str | None:
        """Return a suitable block that the node already owns, but does not list in its request."""
        if request.blocks is None:
            return None
        others = (cidr for cidr in row.pod_cidrs if cidr not in (request.blocks or ()))
        if request.address:
            return next((cidr for cidr in others if ip_address(request.address) in ip_network(cidr)), None)
        return next((cidr for cidr in others if self.cache.pool_of(cidr) == request.pool), None)

    def _block_containing(self, address: str, lost: set[str]) -> str | None:
        """Return the block that contains a requested address; None if no address is requested.

        Raises:
            AddressNotFree: The address is in no pool, is excluded, or belongs to another node.
        """
        if not address:
            return None
        pool = next((pool for pool in self.cache.pools.values() if pool.block_of(address)), None)
        cidr = pool.block_of(address) if pool else None
        if pool is None or cidr is None:
            raise AddressNotFree(address, "it is not in any pool")
        if pool.excludes(address):
            raise AddressNotFree(address, f"pool {pool.name!r} excludes it")
        holder = next((name for name, node in self.cache.nodes.items() if cidr in node.pod_cidrs), "")
        if holder or cidr in lost:
            raise AddressNotFree(
                address, f"its block {cidr} belongs to node {holder or '(unknown)'}; start the pod there"
            )
        return cidr

    def _choose_block(self, name: str, node: NodeName, lost: set[str]) -> str:
        pool = self._pool(name)
        taken = self.cache.granted_blocks(name) | lost
        return choose_block(pool, node, taken=taken, remembered=self.cache.blocks_of_absent_nodes(node))

    def _pool(self, name: str, field: str = "pool") -> AddressPool:
        pool = self.cache.pools.get(name)
        if pool is None:
            raise NoSuchPool(name, tuple(self.cache.pools), field=field)
        return pool

    def _block_value(self, cidr: str, node: NodeName) -> bytes:
        return msgspec.json.encode(Block(cidr, node, self.cache.require_pool_of(cidr), time.time_ns()))

    async def _retry(
        self, node: NodeName, attempt: Callable[[Registration | None], Awaitable[T | None]], what: str
    ) -> T:
        """Call ``attempt`` with the node's current row. It returns None after a write conflict."""
        backoff = Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS, self.random.uniform)
        for _ in range(ATTEMPTS):
            if (result := await attempt(await self.find(node))) is not None:
                return result
            await backoff.sleep()
        raise TooContended(what, ATTEMPTS)


def _check_unused(cidr: str, endpoints: Iterable[Endpoint]) -> None:
    block = ip_network(cidr)
    for endpoint in endpoints:
        if any(ip_address(address) in block for address in (endpoint.ipv4, endpoint.ipv6) if address):
            raise BlockInUse(cidr, endpoint)
