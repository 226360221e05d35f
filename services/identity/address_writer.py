"""Stores the labels by which policies match the IP addresses of nodes and API servers.

When the labels of an address change, the old labels stay in etcd until identities are allocated for
the new ones. The address therefore never loses a label in between, even if this component restarts.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

import msgspec

from cilia.contracts.ids import Revision
from cilia.contracts.keys import Keys
from cilia.contracts.node_addresses import Criterion, address_keys
from cilia.model.policy.engine.node_criteria import SERVER_KINDS
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.errors import Refused
from cilia.store.kvstore import Etcd, Txn, absent, delete, put, unchanged
from services.identity.allocator import Allocator
from services.identity.cache import IdentityCache
from services.identity.errors import BadField
from services.identity.holds import CriteriaExpiry, held_key, read_criterion

log = logging.getLogger(__name__)

ROUND_SECONDS: Final = 2.0
KEYS_PER_TXN: Final = 100
COMPARISONS_PER_STEP: Final = 256
RESERVE_SECONDS: Final = 2.0
"""Maximum time that a policy change waits for the leader to store new labels."""


@dataclass(frozen=True, slots=True)
class AddressWriter:
    """The leader's loop.

    Attributes:
        allocator_of: Returns the allocator for canonical labels.
        configured: The API servers of the settings.
    """

    etcd: Etcd
    keys: Keys
    cache: IdentityCache
    allocator_of: Callable[[str], Allocator]
    configured: frozenset[Criterion]
    linger_seconds: float

    async def run(self) -> None:
        """Write after each change, until cancelled.

        Raises:
            Unavailable: etcd does not respond.
        """
        expiry = CriteriaExpiry(self.linger_seconds)
        while True:
            seen = self.cache.address_changes
            try:
                await self._write_holds(expiry)
                await self._write_labels()
            except Refused as error:
                log.warning("failed to store the labels of node addresses, will retry: %s", error)
            if seen == self.cache.address_changes:
                await finishes_within(ROUND_SECONDS, self.cache.addresses_changed.wait())

    async def is_settled(self) -> bool:
        """Return True if all API servers, nodes and prefixes have their labels and identities."""
        cache = self.cache
        if await _compare_labels(cache) or cache.missing_label_sets():
            return False
        return self.configured | cache.api_server_addresses() <= cache.addresses.held.keys()

    async def _write_holds(self, expiry: CriteriaExpiry) -> None:
        held, servers = self.cache.addresses.held, self.configured | self.cache.api_server_addresses()
        await _store_criteria(self.etcd, self.keys, [*servers.difference(held)])
        for criterion, revision in expiry.expired(held, servers, asyncio.get_running_loop().time()):
            key = held_key(self.keys, criterion)
            outcome = await self.etcd.txn(Txn((unchanged(key, revision),), (delete(key),)))
            if outcome.succeeded and criterion.kind in SERVER_KINDS:
                log.info(
                    "%s is no longer an API server address; removed it from the policy entity kube-apiserver",
                    criterion.value,
                )

    async def _write_labels(self) -> None:
        """Write one batch. Its events start the next round."""
        await _compare_labels(self.cache)
        conditions, changes, needed = [], [], set[str]()
        for address, labels in islice(self.cache.addresses.pending.items(), KEYS_PER_TXN):
            key, stored = address_keys(self.keys) + address, self.cache.addresses.stored.get(address)
            conditions.append(unchanged(key, stored.revision) if stored else absent(key))
            changes.append(put(key, msgspec.json.encode(labels)) if labels else delete(key))
            needed |= {labels.labels, labels.host} if labels else {self.cache.default_labels(address)}
        if changes:
            await asyncio.gather(*(self.allocator_of(each).reserve(each) for each in sorted(needed) if each))
            await self.etcd.txn(Txn(conditions, changes))


async def reserve_criteria(etcd: Etcd, keys: Keys, cache: IdentityCache, criteria: Iterable[Criterion]) -> Revision:
    """Put a policy's criteria into effect, and wait until the leader has labelled the nodes.

    Returns:
        The revision of the labels; 0 if the criteria concern no node.

    Raises:
        BadField: A criterion is invalid.
    """
    relevant = cache.addresses.relevant_criteria(map(_check_criterion, criteria))
    if not relevant:
        return Revision(0)
    await _store_criteria(etcd, keys, sorted(relevant))
    try:
        async with asyncio.timeout(RESERVE_SECONDS):
            await cache.addresses_changed.wait_until(lambda: relevant <= cache.addresses.held.keys())
            while await _compare_labels(cache):
                await cache.addresses_changed.wait()
    except TimeoutError:
        log.warning(
            "timed out after %g s waiting for the node identities that a new policy needs; "
            "the policy will match those nodes once their identities are updated",
            RESERVE_SECONDS,
        )
    return cache.addresses.revision


def _check_criterion(criterion: Criterion) -> Criterion:
    if criterion.kind in SERVER_KINDS:
        raise BadField("node_criteria", criterion.kind, "a policy cannot declare an address to be an API server")
    try:
        return read_criterion(*criterion)
    except ValueError as error:
        raise BadField("node_criteria", criterion.value, str(error)) from error


async def _store_criteria(etcd: Etcd, keys: Keys, criteria: Sequence[Criterion]) -> None:
    for first in range(0, len(criteria), KEYS_PER_TXN):
        await etcd.txn(Txn((), [put(held_key(keys, each), b"") for each in criteria[first : first + KEYS_PER_TXN]]))


async def _compare_labels(cache: IdentityCache) -> bool:
    """Compare all marked addresses, and let other tasks run; return True if any labels differ."""
    while True:
        if cache.addresses.compare(COMPARISONS_PER_STEP):
            return bool(cache.addresses.pending)
        await asyncio.sleep(0)
