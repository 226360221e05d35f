"""Keeps the BPF map cilia_ipcache in sync with the cluster's nodes, pods and policy CIDRs.

After an agent restart, leftover entries are deleted only once all of that data has arrived from the
control plane. Unchanged entries are not rewritten, because a write makes the data plane re-evaluate
flows.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import chain
from typing import Final, Protocol

from cilia.contracts.identities import Reserved, is_own_node, is_pod, is_remote_node, is_reserved
from cilia.contracts.ids import REVISIONS, Identity, NodeName, Revision, history_of
from cilia.contracts.tables import ONE_SHARD, Node, PodAddresses, PodKey, Pool, PrefixRow
from cilia.runtime.concurrency.notify import Broadcast
from cilia.table.subscriber import TableSubscriber
from services.agent.base.address import Prefix, cidr_of
from services.agent.base.address import prefix as parse_prefix
from services.agent.base.reconcile.plan import Plan, Status
from services.agent.base.reconcile.reconciler import Reconciler, Target
from services.agent.core.ipcache.closed_blocks import CLOSED
from services.agent.core.ipcache.desired import Ipcache, covering_identity
from services.agent.core.ipcache.location import Location
from services.agent.core.node.feed import NodeFeed

log = logging.getLogger(__name__)

BATCH_SIZE: Final = 512
PREFIXES_SECONDS: Final = 5.0
"""How long a restarted agent waits for the prefixes table before it activates newer policy."""


class IpcacheTable(Target[Prefix, Location], Protocol):
    """Kernel table of addresses, such as :class:`IpcacheMap`."""

    @property
    def entries(self) -> dict[Prefix, Location]:
        """The entries found at startup."""
        ...


@dataclass(frozen=True, slots=True)
class IpcacheSources:
    """The tables from which the ipcache is computed. Pod addresses come through :mod:`~.peers`."""

    nodes: TableSubscriber[NodeName, Node]
    prefixes: TableSubscriber[str, PrefixRow]
    node_feed: NodeFeed = field(default_factory=NodeFeed)


@dataclass(frozen=True, slots=True)
class EnforcedPolicy:
    """The policy operations that the ipcache needs to order its writes."""

    wait_reached: Callable[[Revision], Awaitable[None]]
    """Waits until the policy of a revision is enforced."""
    inherit: Callable[[Mapping[Identity, Identity]], None]
    """Copies the verdicts of existing identities to new identities."""


class IpcacheReconciler(Reconciler[Prefix, Location]):
    """Keeps cilia_ipcache in sync with the desired entries.

    The supervisor runs ``run``, ``prune`` and ``watch_prefixes``. Pass changes of the nodes table
    to ``feed_nodes``.
    """

    def __init__(
        self,
        ipcache: Ipcache,
        table: IpcacheTable,
        sources: IpcacheSources,
        policy: EnforcedPolicy,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        ipcache.adopt(table.entries)
        plan = Plan(ipcache.desired, table.entries)
        super().__init__(
            "ipcache entry",
            plan,
            table,
            ipcache.take_changes,
            batch=BATCH_SIZE,
            wait_complete=self._wait_complete,
            describe=cidr_of,
            clock=clock,
        )
        self._ipcache = ipcache
        self._sources = sources
        self._policy = policy
        self._prefixes_sequence = 0
        """Sequence of the last change of the prefixes table that is part of the desired state."""
        self._prefixes_fed = Broadcast()
        self._rows_in_turn = 0
        """Work of :meth:`put_pods` since it last let other tasks run."""

    def set_local(self, addresses: Iterable[int], identity: Identity | None) -> None:
        """Write the entries of a local pod immediately. An identity of None removes them."""
        addresses = tuple(addresses)
        for address in addresses:
            self._ipcache.set_local(address, identity)
        self.write_now(map(Prefix, addresses))
        self.wake()

    def set_host_addresses(self, addresses: Iterable[int]) -> None:
        """Replace the set of addresses of this node's devices."""
        self._ipcache.set_host_addresses(addresses)
        self.wake()

    def set_pod_gateways(self, addresses: Iterable[int]) -> None:
        """Replace the pods' gateways, which are addresses of this node."""
        self._ipcache.set_gateways(addresses)
        self.wake()

    def set_advertised(self, networks: Iterable[Prefix]) -> None:
        """Replace the networks that the node advertises by BGP."""
        self._ipcache.set_advertised(sorted(set(networks)))
        self.wake()

    def feed_nodes(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        """Apply changes of the nodes table."""
        self._ipcache.feed_nodes(upserts, removes)
        if removes:  # before the entries of the pods in those blocks are deleted
            self.write_now(self._ipcache.newly_closed())
        self.wake()

    def is_open(self, block: Prefix) -> bool:
        """Return True if the kernel has a block as that of a node."""
        found = self.plan.applied.get(block, CLOSED)
        return found != CLOSED and found.identity == Reserved.POD

    def keep_pods(self, rows: Iterable[Node]) -> None:
        """Keep the kernel's entries for the pods of absent nodes, until :meth:`release_pods`."""
        self._ipcache.refresh((), self._ipcache.kept.keep(rows, self.plan.applied))
        self.wake()

    def close_nodes(self, nodes: Collection[NodeName]) -> None:
        """Close the blocks of absent nodes immediately. The kept pods stay reachable."""
        self._ipcache.kept.closed.update(nodes)
        self._ipcache.refresh(nodes, ())
        self.write_now(self._ipcache.newly_closed())
        self.wake()

    def release_pods(self, node: NodeName) -> None:
        """Let the tables decide the entries of a node that was absent."""
        self._ipcache.refresh((node,), self._ipcache.kept.release(node))
        self.wake()

    def set_pools(self, pools: Iterable[Pool]) -> None:
        """Apply the current pools table."""
        self._ipcache.set_pools(pools)
        self.wake()

    async def wait_nodes(self, revision: int) -> int:
        """Wait until the nodes table of a revision has been applied, and return its sequence."""
        await self._sources.nodes.wait_sequence(ONE_SHARD, revision)
        await asyncio.sleep(0)  # lets the table's reader start
        await self._sources.node_feed.wait_idle()
        return self._sources.nodes.sequence(ONE_SHARD)

    async def wait_pruned(self) -> None:
        """Wait until the map has no obsolete entries, not even those of the previous agent."""
        await self.written.wait_until(lambda: self.plan.is_complete)
        await self.write_all()

    def set_remote_prefixes(self, places: Mapping[Prefix, Location | None], shift: int) -> None:
        """Apply changes to remote clusters' prefixes. See :meth:`Ipcache.set_remote_prefixes`."""
        self._ipcache.set_remote_prefixes(places, shift)
        self.wake()

    async def put_pods(self, upserts: Mapping[PodKey, PodAddresses]) -> None:
        """Write remote pods, and return once they are in the map or the map is full."""
        await self._sources.node_feed.wait_idle()  # a pod has no entry before its node
        rows = list(upserts.items())
        for first in range(0, len(rows) or 1, BATCH_SIZE):
            self._ipcache.feed_pods(dict(some := rows[first : first + BATCH_SIZE]), ())
            if self.write_now() and self.plan.pending:
                await self.write_all()
            self._rows_in_turn += len(some) + 1
            if self._rows_in_turn >= BATCH_SIZE:
                self._rows_in_turn = 0
                await asyncio.sleep(0)
        self.written.notify()
        if self.plan.pending:
            self.wake()  # to retry

    def remove_pods(self, keys: Iterable[PodKey], has_left: Callable[[PodKey], bool]) -> None:
        """Forget those remote pods that have left, and also their predecessors that have."""
        gone = [*filter(has_left, keys)]
        self._ipcache.feed_pods({}, [*gone, *filter(has_left, chain(*map(self._ipcache.older_claims, gone)))])
        self.wake()

    def remote_pod_at(self, address: str) -> PodKey | None:
        """Return the remote pod whose row decides an address's identity."""
        return self._ipcache.remote_pod_at(parse_prefix(address).address)

    def has_other_pod(self, address: str, identity: Identity) -> bool:
        """Return True if the kernel maps an address to a pod identity other than ``identity``."""
        found = self.plan.applied.get(parse_prefix(address))
        return found is not None and found.identity not in (identity, Reserved.POD) and is_pod(Identity(found.identity))

    def set_generations(self, numbers: Mapping[int, int]) -> None:
        """Replace the endpoint generations of the remote addresses in this node's flows."""
        self._ipcache.set_generations(numbers)
        self.wake()

    async def write_new_prefixes(self, history: int = 0) -> None:
        """Write prefixes that were added while the agent was down, before activating newer policy.

        Their identities inherit the current verdicts of their addresses, so traffic is unaffected
        until that policy is active. In a new ``history`` of etcd, any prefix may have another
        identity, so policy waits for the prefixes without a timeout.
        """
        if (self.plan.is_complete and not history) or not self.plan.applied:
            return
        prefixes = self._sources.prefixes
        await prefixes.wait_sequence(ONE_SHARD, history * REVISIONS)
        try:
            async with asyncio.timeout(PREFIXES_SECONDS):
                await prefixes.wait_complete()
        except TimeoutError:
            log.warning(
                "the identities of the CIDRs in policies have not arrived after %g s; activating policy without them",
                PREFIXES_SECONDS,
            )
            return
        await self._sources.node_feed.wait_idle()
        new = {cidr: row for cidr, row in prefixes.rows(ONE_SHARD).items() if not self._is_applied(cidr, row)}
        heirs = {self._local_identity(cidr, row): self._previous_identity(cidr, row) for cidr, row in new.items()}
        in_use = {each.identity for each in self.plan.applied.values()}
        self._policy.inherit({heir: old for heir, old in heirs.items() if not (heir in in_use or is_reserved(heir))})
        self._ipcache.feed_prefixes(new, ())
        await self.write_all()

    def _local_identity(self, cidr: str, row: PrefixRow) -> Identity:
        """Return the identity that a row gives its prefix on this node."""
        found = self.plan.applied.get(parse_prefix(cidr))
        return Identity(row.host or Reserved.HOST) if found and is_own_node(found.identity) else row.identity

    def _previous_identity(self, cidr: str, row: PrefixRow) -> Identity:
        """Return the identity that the addresses of a prefix had until now."""
        if (found := self.plan.applied.get(parse_prefix(cidr))) is not None:
            return Identity(found.identity)
        if is_remote_node(row.identity):
            return Identity(Reserved.REMOTE_NODE)
        return covering_identity(self.plan.applied, parse_prefix(cidr))

    def _is_applied(self, cidr: str, row: PrefixRow) -> bool:
        found = self.plan.applied.get(parse_prefix(cidr))
        return found is not None and found.identity in (self._local_identity(cidr, row), Reserved.UNKNOWN)  # barred

    async def watch_prefixes(self) -> None:
        """Apply changes of the prefixes table until cancelled.

        A new prefix is written only after all local policies include its identity. Until then, its
        addresses keep their previous identity. A removed prefix is deleted immediately, long before
        its identity is released. The exception is a prefix that etcd has lost, because the enforced
        policy may still name it.
        """
        async for changes in self._sources.prefixes.changes():
            for change in changes:
                if history_of(change.sequence) > history_of(self._prefixes_sequence):
                    await self._policy.wait_reached(Revision(change.sequence))
                self._ipcache.feed_prefixes({}, change.removes)
                self.wake()
                await self._policy.wait_reached(Revision(change.sequence))
                await self._sources.node_feed.wait_idle()
                self._ipcache.feed_prefixes(change.upserts, ())
                self.wake()
                self._prefixes_sequence = change.sequence
                self._prefixes_fed.notify()

    async def wait_prefix_change(self, revision: Revision) -> None:
        """Wait until the kernel has the rows that a revision changed; bound it with a timeout."""
        await self._prefixes_fed.wait_until(lambda: self._prefixes_sequence >= revision)
        await self.write_all()

    async def wait_policy(self, revision: Revision) -> None:
        """Wait until local policy includes all identities that existed at a revision."""
        await self._policy.wait_reached(revision)

    async def wait_prefixes(self, cidrs: Iterable[str]) -> None:
        """Wait until the prefixes are in the map. The caller must set a timeout."""
        for cidr in cidrs:
            prefix = parse_prefix(cidr)
            while not self._ipcache.has_prefix(cidr) or self.plan.status(prefix) is not Status.DONE:
                await self.written.wait()

    async def wait_addresses(self, addresses: Iterable[str], identity: Identity) -> None:
        """Wait until the kernel maps the addresses to an identity. The caller must set a
        timeout.
        """
        for address in addresses:
            prefix = parse_prefix(address)
            while not self._ipcache.has_identity(prefix, identity) or self.plan.status(prefix) is not Status.DONE:
                await self.written.wait()

    async def _wait_complete(self) -> None:
        sources = self._sources
        await sources.nodes.wait_complete()
        await sources.node_feed.wait_idle()
        self._ipcache.close_lost_blocks(self.plan.applied)
        self.wake()
        await sources.prefixes.wait_complete()
        await self._policy.wait_reached(Revision(sources.prefixes.sequence(ONE_SHARD)))
        self._ipcache.drop_adopted(sources.prefixes.rows(ONE_SHARD))
        self.wake()
