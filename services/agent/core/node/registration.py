"""Registers the node with the ipam component, sends heartbeats, and requests and returns blocks of
pod addresses.

The registration remains valid while the ipam component or NATS is down. It ends only when the node
is removed, by an administrator or after a long time without heartbeats. The node then registers
again, but may have lost an address block.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Container
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Raw, Struct
from msgspec.structs import replace

from cilia.bus import Bus
from cilia.contracts import ipam
from cilia.contracts.calls import Call, Q, R
from cilia.contracts.encryption import Plan
from cilia.contracts.ids import Incarnation, NodeName, Revision, history_of
from cilia.contracts.ipam import GrowBlocks, Registered, RegisterNode, ShrinkBlocks
from cilia.contracts.messages import ProblemCode
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import AsyncSignal, Broadcast, Wakeup
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.files.disk import read_or_set_aside, replace_file, sync_files
from services.agent.base.errors import AddressTaken, NodeDraining, PoolExhausted
from services.agent.core.node.membership import MAX_BACKOFF_SECONDS, NOT_YET, Action, Membership
from services.agent.core.node.pool import ANY_ADDRESS, Addresses, AddressPool, AddressRequest

log = logging.getLogger(__name__)

REQUEST_TIMEOUT_SECONDS: Final = 2.0
"""Request timeout. It is short so that a retry can reach another replica if one hangs."""
BLOCK_ATTEMPTS: Final = 5
"""NATS drops a hung replica within 8 s, so the last attempt to get a block reaches another one."""
SPARE_POLL_SECONDS: Final = 30.0
"""Interval between checks for an unused block to return."""
MEMBERSHIP_FILE: Final = "membership.json"


class SavedRegistration(Struct, frozen=True):
    """The registration state that is saved across restarts."""

    incarnation: Incarnation = Incarnation(0)
    blocks: tuple[str, ...] = ()


class Registration:
    """The node's registration with ipam.

    The supervisor runs ``run``, ``request_blocks`` and ``return_blocks``.

    Args:
        own: The registration request.
        pool: Receives the granted blocks.
        file: Saves the incarnation and blocks across restarts. With them, ipam recognises the node
            even after an address change, and grants it the blocks that its pods use.
        registered: Called with the revision of each registration, before pods can be created.
        in_thread: Runs a blocking disk operation in a worker thread.
    """

    def __init__(
        self,
        bus: Bus,
        own: RegisterNode,
        pool: AddressPool,
        file: Path,
        registered: Callable[[Revision], Awaitable[None]],
        in_thread: Callable[..., Awaitable[None]] = asyncio.to_thread,
    ) -> None:
        self._bus = bus
        kept = read_membership(file)
        self._membership = Membership(replace(own, incarnation=kept.incarnation, blocks=kept.blocks))
        self._file = file
        self._pool = pool
        self._registered = registered
        self._in_thread = in_thread
        self._is_member = asyncio.Event()
        self._low = Wakeup()
        self._beat_due = Wakeup()
        bus.on_reconnect(self._schedule_heartbeat)
        self._growing = asyncio.Lock()
        """Held while a block is requested or returned."""
        self._leaving = ""
        """The block that is being returned. It is not used even if a registration still lists
        it.
        """
        self._changes = 0
        """Counts changes of blocks or labels, to detect responses that are out of date."""
        self._is_described = asyncio.Event()
        self._is_described.set()
        self.draining = False
        """The node takes no new pods."""
        self._draining_at = 0
        self._listed: tuple[int, tuple[str, ...]] = (0, ())
        """Sequence and blocks of the node's latest row in the nodes table."""
        self.pools_heard = Broadcast()
        """Notified whenever ``pool`` has received the cluster's pools."""
        self.accepted = AsyncSignal[Registered]()
        """Awaited with each response to a registration, before pods can be created."""
        self.has_unheld_pods: Callable[[bool], bool] = lambda _: False
        """Called before each registration, with True if the node is known to be deleted."""
        self.summarize: Callable[[], Awaitable[dict[str, Raw]]] | None = None
        """Returns the summaries for a heartbeat."""
        self.disk_error = ""
        """Why the registration could not be saved to disk; empty if it was saved."""

    @property
    def node(self) -> NodeName:
        """The node's name."""
        return self._membership.own.name

    @property
    def is_registered(self) -> bool:
        """Whether the node is registered, as far as the agent knows."""
        return self._is_member.is_set()

    @property
    def last_error(self) -> str:
        """Why registration or heartbeats are failing; empty if they succeed."""
        return self._membership.last_error

    def matches_etcd_history(self, sequence: int) -> bool:
        """Return False if a table's sequence shows that etcd was restored since the
        registration.
        """
        return history_of(self._membership.incarnation) >= history_of(sequence)

    async def incarnation(self) -> Incarnation:
        """Wait until the node is registered and return its incarnation; bound it with a timeout."""
        await self._is_member.wait()
        return self._membership.incarnation

    def _schedule_heartbeat(self) -> None:
        """Schedule a heartbeat after a reconnect, with jitter so that nodes do not send
        together.
        """
        asyncio.get_running_loop().call_later(self._membership.jitter_seconds(), self._beat_due.set)

    def reregister(self) -> None:
        """Register again, because the nodes table lacks this node or one of its blocks."""
        if self._is_member.is_set():
            log.warning("the control plane no longer lists this node or one of its address blocks; registering again")
            self._mark_unregistered()
            self._beat_due.set()

    def require_node_info(self, reason: str) -> None:
        """Delay the first registration until :meth:`describe`. The status shows ``reason``."""
        self._is_described.clear()
        self._membership.last_error = reason

    def describe(self, labels: tuple[str, ...], assigned: tuple[str, ...], in_kubernetes: str = "") -> None:
        """Set the node's labels and assigned blocks, and register again if they changed.

        If ``assigned`` is not empty, the node uses exactly those blocks.
        """
        if not self._is_described.is_set():
            self._membership.last_error = NOT_YET
            self._is_described.set()
        if self._membership.describe(labels, assigned, in_kubernetes):
            self._changes += 1
            self._mark_unregistered()
            self._beat_due.set()

    def report_envoy(self, *, has_envoy: bool) -> None:
        """Register again, to tell ipam whether Envoy is installed. Pods can still be created."""
        self._membership.own = replace(self._membership.own, has_envoy=has_envoy)
        self.renew()

    def renew(self) -> None:
        """Send the registration again. Pods can still be created."""
        self._changes += 1
        self._membership.on_removed()
        self._beat_due.set()

    def report_encryption(self, plan: Plan) -> None:
        """Send the node's encryption plan with later registrations, in case etcd has lost it."""
        self._membership.own = replace(self._membership.own, encryption=plan)

    def record_draining(self, *, draining: bool, sequence: int) -> None:
        """Record whether the node is drained, unless a newer sequence is already known."""
        if sequence >= self._draining_at:
            self.draining, self._draining_at = draining, sequence

    def record_blocks(self, blocks: tuple[str, ...], sequence: int) -> None:
        """Record the blocks in the node's row, which may change while the node registers."""
        self._listed = (sequence, blocks)

    async def run(self) -> None:
        """Register and send heartbeats until cancelled."""
        await self._is_described.wait()
        while True:
            match self._membership.next_action(is_connected=self._bus.connected):
                case Action.AWAIT_BUS:
                    await self._bus.wait_connected()
                    self._membership.on_reconnect()
                case Action.REGISTER:
                    await asyncio.sleep(self._membership.delay_seconds())
                    await self._register()
                case Action.HEARTBEAT:
                    await self._beat_due.wait(self._membership.delay_seconds())
                    if self._membership.answer is not None:
                        await self._send_heartbeat()

    async def addresses(self, wish: AddressRequest = ANY_ADDRESS) -> Addresses:
        """Allocate an address of each family, requesting a new block if necessary.

        Raises:
            NodeDraining: The node is drained.
            AddressTaken: A requested static address is not available.
            PoolExhausted: ipam has no block for this node, or did not respond.
        """
        if self.draining:
            raise NodeDraining(self.node)
        self._pool.check(wish)
        while self._pool.missing_families(wish):
            async with self._growing:
                for version in self._pool.missing_families(wish):
                    await self._add_block(version, wish)
        addresses = self._pool.allocate(wish)
        if self._pool.low_families and not self._membership.own.assigned:
            self._low.set()
        return addresses

    async def request_blocks(self) -> None:
        """Ask for another block as soon as addresses run low, until cancelled."""
        backoff = Backoff(MAX_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
        while True:
            await self._low.wait()
            try:
                async with self._growing:
                    for version in self._pool.low_families:
                        await self._add_block(version)
            except PoolExhausted as error:
                log.warning(
                    "pod addresses are running low, and the request for another address block failed: %s", error
                )
                await backoff.sleep()

    async def return_blocks(self) -> None:
        """Return unused blocks to ipam, until cancelled."""
        while True:
            await asyncio.sleep(SPARE_POLL_SECONDS)
            if self._membership.own.assigned:
                continue
            async with self._growing:
                self._leaving = self._leaving or self._pool.find_spare_block() or ""
                if self._leaving and self.is_registered:
                    await self._return_block(self._leaving)

    async def claim_subnet(self, cidr: str) -> None:
        """Get the subnet of a Docker network as a block, unless the node has it.

        Raises:
            Refused, Unavailable, PoolExhausted: ipam did not grant it.
        """
        async with self._growing:
            if cidr in self._pool.subnets():
                return
            if not self.is_registered:
                raise Unavailable("ipam", f"the node is not registered ({self.last_error})")
            if self._membership.own.assigned:
                raise AddressTaken(cidr, "the node is limited to its podCIDRs")
            request = ipam.ClaimSubnet(self.node, self._membership.incarnation, cidr)
            await self._request_block(ipam.IPAM_SUBNET, request)
            if self._leaving == cidr:
                self._leaving = ""
            await self._adopt_block(cidr)

    async def release_subnets(self, kept: Container[str]) -> None:
        """Return the unused subnets that are not ``kept``. :meth:`return_blocks` retries."""
        async with self._growing:
            for cidr in self._pool.subnets():
                if not self._leaving and cidr not in kept and not self._pool.subnets().get(cidr, True):
                    self._leaving = cidr
                    await self._return_block(cidr)

    async def _return_block(self, cidr: str) -> None:
        """Return a block. If ipam does not respond, the block stays unused until a retry."""
        self._pool.drop_block(cidr)
        await self._save_membership()
        try:
            await self._bus.call(ipam.IPAM_SHRINK, ShrinkBlocks(self.node, cidr), timeout=REQUEST_TIMEOUT_SECONDS)
        except Unavailable as error:
            log.info("failed to release address block %s, will retry: %s", cidr, error)
            return
        except Refused as refused:
            if refused.problem.code is not ProblemCode.NOT_FOUND:
                log.warning("failed to release address block %s, keeping it: %s", cidr, refused)
                self._pool.add_block(cidr)
        self._leaving = ""
        self._changes += 1

    async def _add_block(self, version: int, wish: AddressRequest = ANY_ADDRESS) -> None:
        own = self._membership.own
        if own.assigned:
            reason = "the node is limited to its podCIDRs"
            if version in wish.fixed:
                raise AddressTaken(wish.fixed[version], reason)
            raise PoolExhausted(self._pool.blocks, self._pool.used, reason)
        incarnation = await self.incarnation()
        pool = wish.pools.get(version) or (own.pool if version == 4 else own.pool6)
        address, blocks = wish.fixed.get(version, ""), self._pool.blocks
        known = (*blocks, self._leaving) if self._leaving else blocks
        request = GrowBlocks(self.node, incarnation, pool, known, address)
        try:
            granted = await self._request_block(ipam.IPAM_GROW, request)
        except (Refused, Unavailable) as error:
            if address:
                raise AddressTaken(address, str(error)) from error
            raise PoolExhausted(blocks, self._pool.used, str(error)) from error
        if self._membership.incarnation != incarnation:
            raise PoolExhausted(
                self._pool.blocks,
                self._pool.used,
                "the node was removed from the cluster during the request; try again",
            )
        await self._adopt_block(granted.cidr)

    async def _request_block(self, call: Call[Q, R], request: Q) -> R:
        """Send an idempotent request, and repeat it while a hung replica may have received it."""
        clock = asyncio.get_running_loop().time
        for _ in range(BLOCK_ATTEMPTS - 1):
            began = clock()
            try:
                return await self._bus.call(call, request, timeout=REQUEST_TIMEOUT_SECONDS)
            except Unavailable as error:
                if clock() - began < REQUEST_TIMEOUT_SECONDS / 2 or not self._bus.connected:
                    raise  # the cause is not a hung replica
                log.info("failed to get an address block, will retry: %s", error)
        return await self._bus.call(call, request, timeout=REQUEST_TIMEOUT_SECONDS)

    async def _adopt_block(self, cidr: str) -> None:
        await self._wait_for_pool(cidr)
        self._pool.add_block(cidr)
        self._changes += 1
        await self._save_membership()

    async def _wait_for_pool(self, cidr: str) -> None:
        """Wait for the pool of a block and its reserved ranges, because the pool may have grown.

        Raises:
            PoolExhausted: The wait timed out. ipam grants the same block on the next request.
        """
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_SECONDS):
                await self.pools_heard.wait_until(lambda: self._pool.knows(cidr))
        except TimeoutError as error:
            reason = f"this node has not yet received the address pool that contains {cidr}; try again"
            raise PoolExhausted(self._pool.blocks, self._pool.used, reason) from error

    async def _request_registration(self, *, is_deleted: bool = False) -> Registered:
        request = replace(self._membership.own, has_unheld_pods=self.has_unheld_pods(is_deleted))
        try:
            return await self._bus.call(ipam.IPAM_REGISTER, request, timeout=REQUEST_TIMEOUT_SECONDS)
        except Refused as refused:
            if is_deleted or refused.problem.field != "has_unheld_pods":
                raise
        self._is_member.clear()
        return await self._request_registration(is_deleted=True)

    async def _register(self) -> None:
        changes = self._changes
        try:
            response = await self._request_registration()
        except (Refused, Unavailable) as error:
            if self._membership.on_register_failed(error):
                log.warning("failed to register the node, will retry: %s", error)
            return
        if self._changes != changes:
            return  # the response may list outdated blocks, so register again
        self._membership.on_registered(response)
        self.record_draining(draining=response.node.draining, sequence=response.revision)
        self._pool.set_blocks(cidr for cidr in response.node.pod_cidrs if cidr != self._leaving)
        await self._save_membership()
        log.info(
            "registered the node with the ipam component",
            extra={"incarnation": response.incarnation, "blocks": ",".join(response.node.pod_cidrs)},
        )
        await self._registered(response.revision)
        await self.accepted.emit(response)
        (sequence, listed), self._listed = self._listed, (0, ())
        if sequence > response.revision and not set(self._pool.blocks) <= set(listed):
            self._mark_unregistered()  # ipam has taken a block back since it responded
        else:
            self._is_member.set()

    def _mark_unregistered(self) -> None:
        self._membership.on_removed()
        self._is_member.clear()

    async def _save_membership(self) -> None:
        """Save the incarnation and blocks. A failed write is retried after a later heartbeat."""
        blocks = self._pool.blocks
        self._membership.own = replace(self._membership.own, blocks=blocks)
        try:
            await self._in_thread(write_membership, self._file, SavedRegistration(self._membership.incarnation, blocks))
        except OSError as error:
            self.disk_error = f"failed to save the node's registration to {self._file}: {error.strerror}"
            log.error("%s", self.disk_error)
        else:
            self.disk_error = ""

    async def _send_heartbeat(self) -> None:
        membership = self._membership
        heartbeat = replace(membership.heartbeat, summaries=await self.summarize() if self.summarize else {})
        try:
            await self._bus.call(ipam.IPAM_HEARTBEAT, heartbeat, timeout=membership.timeout_seconds)
        except (Refused, Unavailable) as error:
            if membership.on_heartbeat_failed(error):
                log.warning("this node was removed from the cluster, or etcd was restored; registering again")
                self._mark_unregistered()
            return
        membership.on_heartbeat_ok()
        if self.disk_error:
            await self._save_membership()


def read_membership(path: Path) -> SavedRegistration:
    """Return the saved registration, or an empty one if the file is missing or corrupt."""
    return read_or_set_aside(path, msgspec.json.Decoder(SavedRegistration).decode) or SavedRegistration()


def write_membership(path: Path, kept: SavedRegistration) -> None:
    """Save the registration, and block until it is synced to disk.

    Raises:
        OSError: The file cannot be written.
    """
    replace_file(path, msgspec.json.encode(kept))
    sync_files([path])
