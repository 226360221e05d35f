"""Stateless request handlers of the ipam component: validate, execute in etcd, and reply."""

import re
import time
from collections.abc import Iterable
from dataclasses import dataclass
from ipaddress import ip_address, ip_network
from typing import Final

import msgspec

from cilia.bus.rpc.calls import Calls
from cilia.contracts import ipam
from cilia.contracts.ids import Revision
from cilia.contracts.ipam import (
    MAX_NODE_ADDRESSES,
    DrainNode,
    Granted,
    GrowBlocks,
    LabelNode,
    PoolUsages,
    Registered,
    RegisterNode,
    ShrinkBlocks,
    TellAddresses,
    UnregisterNode,
)
from cilia.contracts.keys import Keys
from cilia.contracts.labels import NODE, BadLabel, node
from cilia.contracts.messages import Empty, Problem, ProblemCode, Revised
from cilia.contracts.names import LABEL_IN_WORDS, is_label, is_subdomain, node_name
from cilia.contracts.node_labels import NodeLabels
from cilia.runtime.errors import Refused
from cilia.store.kvstore import Etcd, Txn, absent, delete, get, present, put, unchanged
from services.ipam.encryption.recovery import Recovery
from services.ipam.encryption.store import PlanStore
from services.ipam.errors import BadField, NodeConflict, NoSuchNode
from services.ipam.grants import BlockAllocator, Registration
from services.ipam.removal import NodeRemover
from services.ipam.usage import pool_usages

_ROUTING: Final = re.compile(r"(native|vxlan:[0-9]{1,5})?")


@dataclass(frozen=True, slots=True)
class Requests:
    """The request handlers that every replica serves. Only the leader handles heartbeats."""

    grants: BlockAllocator
    removal: NodeRemover
    stale_seconds: float
    recovery: Recovery | None = None
    docker_subnets: tuple[str, ...] = ()

    @property
    def calls(self) -> Calls:
        """The request handlers by name, for :func:`cilia.bus.rpc.calls.serve`."""
        return {
            **ipam.IPAM_REGISTER.handled_by(self.register),
            **ipam.IPAM_GROW.handled_by(self.grant_block),
            **ipam.IPAM_SUBNET.handled_by(self.grant_subnet),
            **ipam.IPAM_ADDRESSES.handled_by(self.store_addresses),
            **ipam.IPAM_SHRINK.handled_by(self.release_block),
            **ipam.IPAM_UNREGISTER.handled_by(self.unregister),
            **ipam.IPAM_CORDON.handled_by(self.cordon),
            **ipam.IPAM_DRAIN.handled_by(self.drain),
            **ipam.IPAM_LABEL.handled_by(self.label),
            **ipam.IPAM_USAGE.handled_by(self.usage),
        }

    async def register(self, request: RegisterNode) -> Registered:
        """Register a new or returning node."""
        _check_name("name", request.name)
        _check_address("ipv4", request.ipv4, version=4)
        if request.ipv6:
            _check_address("ipv6", request.ipv6, version=6)
        _check_labels(request.labels)
        for cidr in request.blocks:
            _check_block("blocks", cidr)
        for cidr in request.assigned:
            _check_block("assigned", cidr)
        for router in request.cilium_routers:
            _check_address("cilium_routers", router)
            if not any(ip_address(router) in ip_network(cidr) for cidr in request.assigned):
                raise BadField("cilium_routers", router, "is in none of the node's assigned blocks")
        if (origin := request.in_kubernetes) and not (is_subdomain(origin) and node_name(origin) == request.name):
            raise BadField("in_kubernetes", origin, f"is not the Kubernetes Node name of node {request.name!r}")
        if not _ROUTING.fullmatch(request.routing):
            raise BadField("routing", request.routing, "must be native or vxlan:<port>")
        if not (request.pool or request.pool6):
            raise BadField("pool", request.pool, "a node needs at least one pool (pool or pool6)")
        if self.recovery:
            await self.recovery.before_registration(request)
        registration = await self._register_or_replace(request)
        plan, _ = await PlanStore(self.grants.etcd, self.grants.keys).read()
        return Registered(registration.incarnation, self.stale_seconds, registration.row, registration.revision, plan)

    async def _register_or_replace(self, request: RegisterNode) -> Registration:
        """Register a node. In Kubernetes, a new machine takes over the name of a stale one."""
        try:
            return await self.grants.register(request)
        except NodeConflict:
            old = await self.grants.find(request.name)
            is_same_node = old and request.in_kubernetes and old.row.in_kubernetes == request.in_kubernetes
            if not (old and is_same_node and await self.grants.etcd.get(self.grants.keys.stale_node(request.name))):
                raise
        await self.removal.unregister(request.name, old.incarnation, only_stale=True)
        return await self.grants.register(request)

    async def grant_block(self, request: GrowBlocks) -> Granted:
        """Grant one more block."""
        _check_name("node", request.node)
        if request.address:
            _check_address("address", request.address)
        return await self.grants.grant_block(request)

    async def grant_subnet(self, request: ipam.ClaimSubnet) -> Granted:
        """Grant the subnet of a Docker network."""
        _check_name("node", request.node)
        return await self.grants.grant_subnet(request, self.docker_subnets)

    async def store_addresses(self, request: TellAddresses) -> Revised:
        """Store the addresses of a node's devices."""
        _check_name("node", request.node)
        if len(request.addresses) > MAX_NODE_ADDRESSES:
            raise BadField(
                "addresses", str(len(request.addresses)), f"at most {MAX_NODE_ADDRESSES} addresses are allowed per node"
            )
        for address in request.addresses:
            _check_address("addresses", address)
        return Revised(await self.grants.store_addresses(request.node, request.incarnation, request.addresses))

    async def release_block(self, request: ShrinkBlocks) -> Revised:
        """Release one of a node's blocks."""
        _check_name("node", request.node)
        _check_block("cidr", request.cidr)
        return Revised(await self.grants.release_block(request.node, str(ip_network(request.cidr))))

    async def unregister(self, request: UnregisterNode) -> Revised:
        """Remove a node from the cluster."""
        _check_name("node", request.node)
        node, incarnation = request.node, request.incarnation
        return Revised(await self.removal.unregister(node, incarnation, only_stale=request.only_stale))

    async def drain(self, request: DrainNode) -> Revised:
        """Set or clear a node's drain flag. A draining node accepts no new pods."""
        _check_name("node", request.node)
        return Revised(await self.grants.drain(request.node, draining=request.draining))

    async def cordon(self, request: ipam.CordonNode) -> Revised:
        """Record whether a node's Kubernetes Node is unschedulable."""
        _check_name("node", request.node)
        return Revised(await self.grants.drain(request.node, is_cordoned=request.is_cordoned))

    async def label(self, request: LabelNode) -> Revised:
        """Store the labels of a node's Kubernetes Node."""
        _check_name("node", request.node)
        for key, value in (request.labels or {}).items():  # a Node may have any number of them
            _check_labels((f"{key}={value}",))
        return Revised(await store_labels(self.grants.etcd, self.grants.keys, request))

    async def usage(self, _: Empty) -> PoolUsages:
        """Return each pool's usage, and a forecast of when it will be exhausted."""
        return PoolUsages(pool_usages(self.grants.cache, time.time_ns()))


def _check_name(field: str, name: str) -> None:
    if not is_label(name):
        raise BadField(field, name, f"a node name must consist of {LABEL_IN_WORDS}")


def _check_labels(labels: Iterable[str]) -> None:
    try:
        node(labels)
    except BadLabel as error:
        raise BadField("labels", error.text.removeprefix(f"{NODE}:"), str(error)) from error


def _check_block(field: str, cidr: str) -> None:
    _check_no_zone(field, cidr)
    try:
        ip_network(cidr)
    except ValueError as error:
        raise BadField(field, cidr, str(error)) from error


def _check_address(field: str, text: str, *, version: int | None = None) -> None:
    _check_no_zone(field, text)
    try:
        address = ip_address(text)
    except ValueError as error:
        raise BadField(field, text, str(error)) from error
    if version and address.version != version:
        raise BadField(field, text, f"is not an IPv{version} address")


def _check_no_zone(field: str, text: str) -> None:
    if "%" in text:  # the ipaddress module accepts any zone, but sockets on other nodes would fail
        raise BadField(field, text, "must not have an IPv6 zone")


async def store_labels(etcd: Etcd, keys: Keys, request: LabelNode) -> Revision:
    """Replace the labels of a registered node, or delete those of a removed node.

    Raises:
        NoSuchNode: The request has labels for a node that is not registered.
        Refused: The request is based on outdated state.
    """
    key, row = keys.node_labels + request.node, keys.node(request.node)
    is_current = unchanged(key, request.based_on) if request.based_on else absent(key)
    if request.labels is None:
        value, condition, change = None, absent(row), delete(key)
    else:
        labels = NodeLabels(request.labels, request.external_ips, request.is_departing)
        value = msgspec.json.encode(labels, order="deterministic")
        condition, change = present(row), put(key, value)
    outcome = await etcd.txn(Txn((is_current, condition), (change,), (get(key), get(row))))
    if outcome.succeeded or outcome.value(key) == value:
        return Revision(outcome.revision)
    if value is not None and outcome.value(row) is None:
        raise NoSuchNode(request.node)
    text = f"node {request.node!r} or its labels changed after revision {request.based_on}; read them again"
    raise Refused(Problem(ProblemCode.CONFLICT, text, field="based_on", value=str(request.based_on)))
