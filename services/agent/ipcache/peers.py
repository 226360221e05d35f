"""Subscribes to the pod addresses of the identities that local policies select.

The addresses are written to the ipcache before the policy that needs them is activated. Each
identity has one of these states::

            announced         its rows are written         unused for a while
    absent -----------> asked --------------------> known -------------------------------> leaving
       ^                                                                                      |
       +-------------------------- its rows have gone; asked again if needed ------------------+

A pod that changes its identity moves between two shards, whose updates arrive separately. Removals
are therefore delayed briefly, so that the address always has an identity.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from enum import Enum, auto
from typing import Final, Generic, Protocol, TypeVar

from cilia.concurrency.notify import Wakeup
from cilia.contracts.ids import Identity
from cilia.contracts.tables import PodAddresses, PodKey
from cilia.table.subscriber import TableSubscriber
from services.agent.ipcache.interest import Interest

T = TypeVar("T")

LEAVE_SECONDS: Final = 1.0
"""Time for which the addresses of a pod that left its identity are known under it."""
UNUSED_SECONDS: Final = 10.0
"""Time for which the addresses of an identity are heard that nobody needs."""


class State(Enum):
    """State of an identity's addresses here."""

    ASKED = auto()
    KNOWN = auto()
    LEAVING = auto()


class PodEntries(Protocol):
    """The ipcache, as far as it has pods of other nodes."""

    async def write_new_prefixes(self) -> None:
        """Write prefixes that came while no agent ran."""
        ...

    async def wait_addresses(self, addresses: Iterable[str], identity: Identity) -> None:
        """Wait until the kernel has addresses under an identity."""
        ...

    async def put_pods(self, upserts: Mapping[PodKey, PodAddresses]) -> None:
        """Write pods' addresses; return once the kernel has them, or has no room."""
        ...

    def remove_pods(self, keys: Iterable[PodKey]) -> None:
        """Forget pods."""
        ...


class Later(Generic[T]):
    """Items that are looked at some time after they came; for one reader."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._items: dict[T, None] = {}
        self._some = Wakeup()

    def put(self, items: Iterable[T]) -> None:
        """Add items."""
        self._items.update(dict.fromkeys(items))
        if self._items:
            self._some.set()

    async def take(self) -> list[T]:
        """Wait for some, and return them when their time has passed."""
        await self._some.wait()
        items, self._items = self._items, {}
        await asyncio.sleep(self._seconds)
        return list(items)


class PeerAddresses:
    """Keeper of the peers' addresses. Its loops go to the supervisor.

    Args:
        became_known: Called when policy that waited for addresses may go on.

    Attributes:
        listeners: Called with identities whose addresses are asked for.
    """

    def __init__(
        self, table: TableSubscriber[PodKey, PodAddresses], entries: PodEntries, became_known: Callable[[], None]
    ) -> None:
        self._table = table
        self._entries = entries
        self._became_known = became_known
        self._interest = Interest()
        self._states: dict[Identity, State] = {}
        self._left = Later[PodKey](LEAVE_SECONDS)
        self._unused = Later[Identity](UNUSED_SECONDS)
        self.listeners: list[Callable[[Iterable[Identity]], None]] = []

    def __iter__(self) -> Iterator[Identity]:
        return iter(self._states)

    def __len__(self) -> int:
        return len(self._interest)

    # calls of policy

    async def prepare(self) -> None:
        """Have the ipcache ready for policy that is newer than what a former agent left."""
        await self._entries.write_new_prefixes()

    def announce(self, subject: Identity, peers: Set[Identity]) -> None:
        """Take the peers that a subject's next policy tells apart."""
        self._interest.announce(subject, peers)
        self._follow_interest()

    def are_known(self, subject: Identity) -> bool:
        """Tell whether the kernel has the addresses that a subject's next policy needs."""
        return all(self._states.get(peer) is State.KNOWN for peer in self._interest.next(subject))

    def settle(self, subject: Identity) -> None:
        """Note that a subject's next policy is in force."""
        self._interest.settle(subject)
        self._follow_interest()

    def forget(self, subject: Identity) -> None:
        """Note that a subject has no policy any more."""
        self._interest.forget(subject)
        self._follow_interest()

    async def wait(self, addresses: Iterable[str], identity: Identity) -> None:
        """Wait until the kernel has pods' addresses under their identity, if policy here tells it
        apart; bound it with ``asyncio.timeout``.
        """
        if identity in self._interest:
            await self._entries.wait_addresses(addresses, identity)

    def _follow_interest(self) -> None:
        changed = self._interest.take_changes()
        for identity in changed:
            if identity in self._interest and identity not in self._states:
                self._ask(identity)
        self._unused.put(identity for identity in changed if identity not in self._interest)

    def _ask(self, identity: Identity) -> None:
        self._states[identity] = State.ASKED
        self._table.add_shard(str(identity))
        for listener in self.listeners:
            listener([identity])

    # loops

    async def watch(self) -> None:
        """Take changes of the table of addresses until cancelled."""
        async for changes in self._table.changes():
            any_asked = False
            for change in changes:
                await self._entries.put_pods(change.upserts)
                self._left.put(change.removes)
                identity = Identity(int(change.shard))
                any_asked |= self._states.get(identity) is State.ASKED
                self._advance(identity)
            if any_asked:  # once per batch, because it rechecks every waiting policy
                self._became_known()

    def _advance(self, identity: Identity) -> None:
        match self._states.get(identity):
            case State.ASKED:
                self._states[identity] = State.KNOWN
                if identity not in self._interest:
                    self._unused.put([identity])
            case State.LEAVING if not self._table.shard_complete(str(identity)):
                del self._states[identity]
                if identity in self._interest:
                    self._ask(identity)
            case _:
                pass

    async def forget_left(self) -> None:
        """Forget the pods that left their identity, until cancelled."""
        while True:
            keys = await self._left.take()
            self._entries.remove_pods([key for key in keys if key not in self._table.rows(str(key.identity))])

    async def forget_unused(self) -> None:
        """Cease to hear of identities that nobody needs any more, until cancelled."""
        while True:
            for identity in await self._unused.take():
                if identity in self._interest or self._states.get(identity) is not State.KNOWN:
                    continue
                self._states[identity] = State.LEAVING
                self._table.drop_shard(str(identity))
