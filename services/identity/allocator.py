"""Allocates a cluster-wide unique identity for each label set, in one etcd transaction.

The same transaction records what uses the identity: an endpoint or another reference. It also
cancels any pending garbage collection of the identity (gc_plan.py). All replicas can allocate
concurrently.
"""

import asyncio
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from random import Random
from typing import Final

from cilia.contracts.identities import PREFIX_SCOPE
from cilia.contracts.ids import Identity, Revision
from cilia.contracts.keys import Keys
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.deadline import DeadlineExceeded
from cilia.runtime.errors import TooContended, Unavailable
from cilia.store.kvstore import Etcd, Op, Txn, absent, delete, get, put, unchanged, value_is
from services.identity.cache import IdentityCache
from services.identity.errors import IdentitiesExhausted
from services.identity.member import Member
from services.identity.numbers import pick_free_identity

ATTEMPTS: Final = 12
FIRST_BACKOFF_SECONDS: Final = 0.002
MAX_BACKOFF_SECONDS: Final = 0.1
MAX_RECENT: Final = 4096
"""Maximum number of recent allocations that are remembered while the cache catches up."""

Use = Callable[[Identity], Op]
"""Returns the etcd operation that writes a use of an identity: a reference or an endpoint's row."""


@dataclass(frozen=True, slots=True)
class _IdentityUnion(Container[Identity]):
    known: Container[Identity]
    lost: Container[Identity]

    def __contains__(self, number: object) -> bool:
        return number in self.known or number in self.lost


@dataclass(frozen=True, slots=True)
class Allocator:
    """Finds or creates the identity of a label set.

    A replica's cache may be stale, so the transaction verifies it. Below, ``n`` is an identity, and
    the *use* is the endpoint or reference that needs it::

        labels cached as n  if value/<labels> = n:          put the use
        labels not cached   if no value/<labels>, no id/n:  put id/n, value/<labels>, the use
                            else the existing value gives the identity, or n is already taken

    An identity from a previous ID range counts as missing. Its labels get a replacement, provided
    that ``value/<labels>`` is unchanged (renumbering.py). Nothing is allocated in a superseded
    range.

    The pods of a new Deployment arrive together. One request creates the identity while the others
    wait. The waiting requests only read the identity's keys, so they can then commit as a batch
    (cilia.store.kvstore.group_commit).
    """

    etcd: Etcd
    keys: Keys
    cache: IdentityCache
    numbers: range
    """The configured ID range. A newer range that another replica has stored takes precedence."""
    random: Random
    _recent: dict[str, Identity] = field(default_factory=dict)
    """Recent identities by canonical labels, newest last. The cache may not have them yet."""
    _making: dict[str, "asyncio.Future[None]"] = field(default_factory=dict)
    """A future for each label set whose identity is being created, for other requests to await."""

    async def reserve(self, canonical: str) -> tuple[Identity, Revision]:
        """Allocate an identity without a reference. It is garbage-collected unless it gets a user.

        Raises:
            IdentitiesExhausted, TooContended, Unavailable: See :meth:`allocate`.
        """
        return await self.allocate(canonical, None)

    async def allocate(
        self, canonical: str, use: Use | None, member: Member | None = None
    ) -> tuple[Identity, Revision]:
        """Find or create the identity of ``canonical``, and write ``use`` in the same transaction.

        Args:
            member: The node for which the use is written, if any.

        Returns:
            The identity, and the revision at which it and its use exist.

        Raises:
            IdentitiesExhausted: The labels are new, and every ID is in use.
            NotRegistered: The node has been removed.
            ForeignAddress: An address is outside the node's blocks.
            TooContended: Every attempt conflicted with another writer.
            Unavailable: etcd does not respond.
        """
        while self._identity_of(canonical) is None:
            if canonical not in self._making:
                return await self._create(canonical, use, member)
            await asyncio.shield(self._making[canonical])
        return await self._attempt_until_done(canonical, use, member)

    async def reinstate(self, canonical: str, number: Identity) -> str:
        """Give labels the identity that they had before etcd lost data, if that identity is free.

        The nodes' maps and the packets in flight still have this identity. An identity that a
        backup has for the same labels stays until it is garbage-collected.

        Returns:
            The other labels that have the identity in etcd; empty if there are none.
        """
        if number in self.numbers and not self.cache.is_out_of_range(number) and number not in self.cache.identities:
            master, value = self.keys.identity(number), self.keys.identity_value(canonical)
            await self.etcd.txn(Txn((absent(master),), (put(master, canonical.encode()), put(value, b"%d" % number))))
        stored = self.cache.labels_of(number)
        return "" if stored == canonical else stored

    async def _create(self, canonical: str, use: Use | None, member: Member | None) -> tuple[Identity, Revision]:
        """Create an identity for all waiting requests. If etcd is down, they all fail together."""
        made = self._making[canonical] = asyncio.get_running_loop().create_future()
        try:
            return await self._attempt_until_done(canonical, use, member)
        except DeadlineExceeded:  # only this request has timed out, not the waiting ones
            raise
        except Unavailable as error:
            made.set_exception(error)
            made.exception()  # marks it as retrieved, in case no other request is waiting
            raise
        finally:
            del self._making[canonical]
            if not made.done():
                made.set_result(None)

    def _identity_of(self, canonical: str) -> Identity | None:
        known = self.cache.identity_of(canonical)
        return self._recent.get(canonical) if known is None else known

    def _remember(self, canonical: str, number: Identity) -> None:
        self._recent.pop(canonical, None)
        self._recent[canonical] = number
        if len(self._recent) > MAX_RECENT:
            del self._recent[next(iter(self._recent))]

    async def _attempt_until_done(
        self, canonical: str, use: Use | None, member: Member | None
    ) -> tuple[Identity, Revision]:
        known = self._identity_of(canonical)
        lost: set[Identity] = set()
        backoff = Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS, self.random.uniform)
        for _ in range(ATTEMPTS):
            number = self._pick_free_identity(lost) if known is None or self.cache.is_out_of_range(known) else known
            outcome = await self.etcd.txn(self._transaction(number, canonical, use, member, known=known))
            if outcome.succeeded:
                if self.cache.identity_of(canonical) != number:
                    self._remember(canonical, number)
                return number, Revision(outcome.revision)
            if member is not None and member.update_blocks(outcome):
                continue
            value = outcome.value(self.keys.identity_value(canonical))
            found = None if value is None else Identity(int(value))
            if found == known:  # the labels' key is unchanged, so the ID is taken or now out of range
                lost.add(number)
                await backoff.sleep()
            known = found
        raise TooContended(f"allocate an identity for {canonical}", ATTEMPTS)

    def _transaction(
        self, number: Identity, canonical: str, use: Use | None, member: Member | None, *, known: Identity | None
    ) -> Txn:
        master, value = self.keys.identity(number), self.keys.identity_value(canonical)
        unmark = delete(self.keys.identity_unused(number))
        begin_use: tuple[Op, ...] = (unmark,) if use is None else (use(number), unmark)
        conditions = () if member is None else member.conditions
        reads = (get(value),) if member is None else (get(value), member.read)
        as_known = absent(value) if known is None else value_is(value, str(known).encode())
        if number == known:
            if number >= PREFIX_SCOPE and not self.cache.is_required(canonical):
                begin_use = (put(master, canonical.encode()), *begin_use)  # delays its mark (gc_plan.py)
            return Txn((as_known, *conditions), begin_use, reads)
        in_range = unchanged(self.keys.numbering, self.cache.numbering_revision)
        make = (put(master, canonical.encode()), put(value, str(number).encode()))
        return Txn((as_known, absent(master), in_range, *conditions), make + begin_use, reads)

    def _pick_free_identity(self, lost: set[Identity]) -> Identity:
        is_outdated = self.cache.is_out_of_range(self.numbers[0]) or self.cache.is_out_of_range(self.numbers[-1])
        numbers = self.cache.numbering.numbers if is_outdated else self.numbers
        number = pick_free_identity(numbers, _IdentityUnion(self.cache.identities, lost), self.random)
        if number is None:
            raise IdentitiesExhausted(numbers)
        return number
