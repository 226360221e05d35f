"""Subscribes to the pod addresses of the identities that local policies select.

The addresses are written to the ipcache before the policy that needs them is activated. Each
identity has one of these states::

            announced         its rows are written         unused for a while
    absent -----------> asked --------------------> known -------------------------------> leaving
       ^                                                                                      |
       +-------------------------- its rows have gone; asked again if needed ------------------+

Each identity has its own subscription, which delivers one row per pod. When a pod changes its
identity, its removal from the old identity and its addition to the new one arrive separately.
Removals are therefore delayed briefly, so that the address always has an identity. They also wait
for the nodes table, because the pods of a deleted node may still run (:mod:`~.closed_blocks`).
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Set
from enum import Enum, auto
from typing import Final, Generic, Protocol, TypeVar

from cilia.contracts.ids import REVISIONS, Identity, Revision, history_of
from cilia.contracts.tables import PodAddresses, PodKey
from cilia.runtime.concurrency.notify import Signal, Wakeup, finishes_within
from cilia.table.subscriber import TableSubscriber

T = TypeVar("T")

LEAVE_SECONDS: Final = 1.0
"""How long a pod's addresses keep their identity after the pod has left it."""
NODES_SECONDS: Final = 10.0
"""How much longer they keep it while the nodes table lags. This outlasts a failover of ipam."""
_RELEASED: Final = PodAddresses("", since=Revision(-1))
POLL_SECONDS: Final = 0.005
UNUSED_SECONDS: Final = 10.0
"""How long the agent stays subscribed to an identity that no local policy needs."""
NO_PEERS = frozenset[Identity]()


class SubscriptionState(Enum):
    """State of the subscription to an identity's addresses."""

    ASKED = auto()
    KNOWN = auto()
    LEAVING = auto()


class PodEntries(Protocol):
    """The part of the ipcache that holds remote pods."""

    async def write_new_prefixes(self, history: int) -> None:
        """Write the prefixes that were added while the agent was down."""
        ...

    async def wait_addresses(self, addresses: Iterable[str], identity: Identity) -> None:
        """Wait until the kernel maps the addresses to an identity."""
        ...

    async def wait_nodes(self, revision: int) -> int:
        """Wait until the nodes table of a revision has been applied, and return its sequence."""
        ...

    def remote_pod_at(self, address: str) -> PodKey | None:
        """Return the remote pod whose row decides an address's identity."""
        ...

    def has_other_pod(self, address: str, identity: Identity) -> bool:
        """Return True if the kernel maps an address to a pod identity other than ``identity``."""
        ...

    async def put_pods(self, upserts: Mapping[PodKey, PodAddresses]) -> None:
        """Write pods' addresses, and return once they are in the map or the map is full."""
        ...

    def remove_pods(self, keys: Iterable[PodKey], has_left: Callable[[PodKey], bool]) -> None:
        """Forget those pods that have left, so that no address returns to a former identity."""
        ...


class DelayQueue(Generic[T]):
    """A queue that delivers its items after a delay. It supports one reader."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._items: dict[T, None] = {}
        self._taken: list[T] = []
        self._some = Wakeup()

    def __iter__(self) -> Iterator[T]:
        """Iterate over the waiting items, and those that were delivered last."""
        return iter((*self._taken, *self._items))

    def put(self, items: Iterable[T]) -> None:
        """Add items."""
        self._items.update(dict.fromkeys(items))
        if self._items:
            self._some.set()

    async def take(self) -> list[T]:
        """Wait for items, and return them after the delay."""
        self._taken = []
        await self._some.wait()
        self._taken, self._items = list(self._items), {}
        await asyncio.sleep(self._seconds)
        return self._taken


class PeerAddresses:
    """Keeps the addresses of peer identities in the ipcache. The supervisor runs its loops.

    Args:
        became_known: Called when addresses have arrived that a policy may be waiting for.

    Attributes:
        requested: Emitted with the identities that are newly subscribed to.
        has_nodes: Returns False while a subject's next policy needs the nodes of a remote cluster.
    """

    def __init__(
        self, table: TableSubscriber[PodKey, PodAddresses], entries: PodEntries, became_known: Callable[[], None]
    ) -> None:
        self._table = table
        self._entries = entries
        self.became_known = became_known
        self._interest = NeededPeers()
        self._states: dict[Identity, SubscriptionState] = {}
        self._left = DelayQueue[PodKey](LEAVE_SECONDS)
        self._left_at = 0
        """Sequence of the latest change that removed a pod."""
        self._is_applying = False
        self.has_nodes: Callable[[Identity], bool] = lambda _: True
        self._unused = DelayQueue[Identity](UNUSED_SECONDS)
        self.requested = Signal[Iterable[Identity]]()

    def __iter__(self) -> Iterator[Identity]:
        return iter(self._states)

    def __len__(self) -> int:
        return len(self._interest)

    # Called by the policy reconciler

    async def prepare(self, history: int) -> None:
        """Prepare the ipcache for the first policy after a start, or of a new history of etcd."""
        await self._entries.write_new_prefixes(history)

    def set_pending(self, subject: Identity, peers: Set[Identity]) -> None:
        """Subscribe to the peers that a subject's next policy selects."""
        self._interest.set_pending(subject, peers)
        self._sync_subscriptions()

    def are_programmed(self, subject: Identity) -> bool:
        """Return True if the kernel has the addresses that a subject's next policy needs."""
        states = [*map(self._states.get, self._interest.pending_peers(subject))]
        return self.has_nodes(subject) and states.count(SubscriptionState.KNOWN) == len(states)

    def mark_enforced(self, subject: Identity) -> None:
        """Record that a subject's next policy is now enforced."""
        self._interest.mark_enforced(subject)
        self._sync_subscriptions()

    def forget(self, subject: Identity) -> None:
        """Note that a subject has no policy any more."""
        self._interest.forget(subject)
        self._sync_subscriptions()

    async def wait(self, addresses: Iterable[str], identity: Identity) -> None:
        """Wait until the kernel maps the addresses to an identity, if local policy selects it.

        The caller must set a timeout.
        """
        if identity in self._interest:
            await self._entries.wait_addresses(addresses, identity)

    async def wait_released(self, addresses: Collection[str], identity: Identity) -> None:
        """Wait until the addresses of a pod with ``identity`` have lost any previous identity.

        Local policy must already include ``identity``. The caller must set a timeout.
        """
        await self.wait(addresses, identity)
        for address in addresses:
            while self._entries.has_other_pod(address, identity):
                if key := self._entries.remote_pod_at(address):
                    self._remove_departed([key])  # no row will follow, so the delay has no use
                await asyncio.sleep(POLL_SECONDS)

    async def catch_up(self, revision: int) -> None:
        """Wait for the addresses of a revision, and forget the pods that have left at once."""
        await self.wait_revision(revision)
        self._remove_departed(self._left)

    async def wait_revision(self, revision: int) -> None:
        """Wait until the nodes and the new addresses of a revision have been applied."""
        table = self._table
        await self._entries.wait_nodes(revision)
        await table.wait_until(lambda: all(table.sequence(shard) >= revision for shard in table.shards))
        while True:
            await asyncio.sleep(POLL_SECONDS)
            if not self._is_applying:
                break

    def _remove_departed(self, keys: Iterable[PodKey]) -> None:
        self._entries.remove_pods(keys, lambda key: key not in self._table.rows(str(key.identity)))

    def _sync_subscriptions(self) -> None:
        if not (changed := self._interest.take_changes()):
            return
        for identity in changed:
            if identity in self._interest and identity not in self._states:
                self._subscribe(identity)
        self._unused.put(identity for identity in changed if identity not in self._interest)

    def _subscribe(self, identity: Identity) -> None:
        self._states[identity] = SubscriptionState.ASKED
        self._table.add_shard(str(identity))
        self.requested.emit([identity])

    # loops

    async def watch(self) -> None:
        """Apply changes of the addresses table until cancelled."""
        async for changes in self._table.changes():
            any_asked, self._is_applying = False, True
            changes.reverse()
            while changes:
                change = changes.pop()  # frees its rows before the next ones are stored
                identity = Identity(int(change.shard))
                if change.upserts or self._states.get(identity) is not SubscriptionState.KNOWN:
                    await self._entries.put_pods(change.upserts)
                    self._table.release_rows(change, _RELEASED)
                if change.removes:
                    if identity not in self._interest:  # the next policy must not find the pod here
                        self._remove_departed(change.removes)
                    self._left.put(change.removes)
                    self._left_at = max(self._left_at, change.sequence)
                any_asked |= self._states.get(identity) is SubscriptionState.ASKED
                self._advance_state(identity)
            self._is_applying = False
            if any_asked:  # once per batch, because it rechecks every waiting policy
                self.became_known()

    def _advance_state(self, identity: Identity) -> None:
        match self._states.get(identity):
            case SubscriptionState.ASKED:
                self._states[identity] = SubscriptionState.KNOWN
                if identity not in self._interest:
                    self._unused.put([identity])
            case SubscriptionState.LEAVING if not self._table.shard_complete(str(identity)):
                del self._states[identity]
                if identity in self._interest:
                    self._subscribe(identity)
            case _:
                pass

    async def forget_departed(self) -> None:
        """Forget the pods that left their identity, until cancelled.

        A new history of etcd lacks the pods of absent nodes, which only its nodes table names.
        """
        history = 0
        while True:
            keys = await self._left.take()
            await finishes_within(NODES_SECONDS, self._entries.wait_nodes(self._left_at))
            while history < history_of(self._left_at):
                history = history_of(self._left_at)
                await self.wait_revision(await self._entries.wait_nodes(history * REVISIONS))
            self._remove_departed(keys)

    async def forget_unused(self) -> None:
        """Unsubscribe from identities that no local policy needs, until cancelled."""
        while True:
            for identity in await self._unused.take():
                if identity in self._interest or self._states.get(identity) is not SubscriptionState.KNOWN:
                    continue
                self._states[identity] = SubscriptionState.LEAVING
                self._table.drop_shard(str(identity))


# Tracks which identities this node's policies select as peers, because the ipcache needs the
# addresses of their pods.
#
# The identities are reference-counted. During a policy update, the peers of both the old and the
# new policy count.


class NeededPeers:
    """The peer identities of each subject's enforced policy and of its pending policy."""

    def __init__(self) -> None:
        self._in_force: dict[Identity, Set[Identity]] = {}
        self._next: dict[Identity, Set[Identity]] = {}
        self._users = Counter[Identity]()
        self._changed: set[Identity] = set()

    def __contains__(self, identity: Identity) -> bool:
        return identity in self._users

    def __len__(self) -> int:
        return len(self._users)

    def pending_peers(self, subject: Identity) -> Set[Identity]:
        """Return the peers of a subject's next policy."""
        return self._next.get(subject, NO_PEERS)

    def take_changes(self) -> Set[Identity]:
        """Return the identities that became needed or unneeded since the last call."""
        changed, self._changed = self._changed, set()
        return changed

    def set_pending(self, subject: Identity, peers: Set[Identity]) -> None:
        """Record the peers of a subject's next policy."""
        self._replace(self._next, subject, peers)

    def mark_enforced(self, subject: Identity) -> None:
        """Record that a subject's next policy is now enforced."""
        self._replace(self._in_force, subject, self.pending_peers(subject))

    def forget(self, subject: Identity) -> None:
        """Note that a subject has no policy any more."""
        self._replace(self._next, subject, NO_PEERS)
        self._replace(self._in_force, subject, NO_PEERS)

    def _replace(self, policy: dict[Identity, Set[Identity]], subject: Identity, peers: Set[Identity]) -> None:
        before = policy.pop(subject, NO_PEERS)
        if peers:
            policy[subject] = peers
        for peer in peers - before:
            self._adjust_refcount(peer, 1)
        for peer in before - peers:
            self._adjust_refcount(peer, -1)

    def _adjust_refcount(self, peer: Identity, step: int) -> None:
        was_needed = peer in self._users
        self._users[peer] += step
        if not self._users[peer]:
            del self._users[peer]
        if was_needed != (peer in self._users):
            self._changed ^= {peer}
