"""Records and checks the format version of the data in etcd, and converts older formats.

Each component records the version that it writes. Components read each other's keys, so a component
refuses to run if any other has recorded a newer version than it supports.
"""

import asyncio
import logging
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from cilia.contracts.keys import Keys, RecordSummary
from cilia.contracts.principals import ELECTED, Role
from cilia.runtime.files.formats import FORMAT_VERSION, UNVERSIONED, check_format
from cilia.store.kvstore import Etcd, LeaseNotFound, Record, Txn, absent, delete, put, unchanged
from cilia.store.replica.unreadable import Unreadable

log = logging.getLogger(__name__)

KEYS_PER_TRANSACTION: Final = 50
MAX_RENEWALS: Final = 100
RENEWAL_SECONDS: Final = 5.0
"""Interval at which leases are renewed during a migration. Their default TTL was 30 s."""


def format_keys(keys: Keys) -> tuple[str, ...]:
    """Return the keys under which components record their format versions."""
    return tuple(keys.format_version(service) for service in ELECTED)


def check_formats(keys: Keys, records: Iterable[Record]) -> dict[str, int]:
    """Return the format versions among ``records``, by key.

    Raises:
        UnsupportedFormat: This release cannot read one of them.
    """
    wanted = frozenset(format_keys(keys))
    return {each.key: check_format(f"etcd (key {each.key})", each.value) for each in records if each.key in wanted}


async def upgrade_format(etcd: Etcd, keys: Keys, service: str) -> None:
    """Migrate a component's keys to the current format, and record its version.

    Any number of replicas may do this at the same time, and may be killed during it.

    Raises:
        UnsupportedFormat: A newer release has written to etcd. Nothing was changed.
        Unavailable: etcd does not respond. Calling again completes the migration.
    """
    key = keys.format_version(service)
    while True:
        records, _ = await etcd.range(keys.all_progress)
        recorded = check_formats(keys, records).get(key, UNVERSIONED)
        await migrate(etcd, keys, service)
        if recorded == FORMAT_VERSION:
            return
        as_read = next((unchanged(key, each.mod_revision) for each in records if each.key == key), absent(key))
        if (await etcd.txn(Txn((as_read,), (put(key, str(FORMAT_VERSION).encode()),)))).succeeded:
            return


async def migrate(etcd: Etcd, keys: Keys, service: str) -> None:
    """Migrate the keys of one component. If there is nothing to migrate, this costs one read.

    Only keys in the first format (version 1) need converting. A migration inspects the keys instead
    of trusting the recorded format version, because an old replica may still write after a new one
    has started. Each component migrates only its own keys.
    """
    match service:
        case Role.IPAM:
            await _detach_nodes(etcd, keys)
        case Role.IDENTITY:
            await _Leases(etcd, ()).detach(keys.identity_refs)
        case Role.RECORDER:
            await _move_flow_summary(etcd, keys)


async def _detach_nodes(etcd: Etcd, keys: Keys) -> None:
    """Detach nodes, blocks and endpoints from the nodes' leases, which no component renews now.

    Nodes come last, so that an interrupted migration is found again by reading only them.
    """
    nodes, _ = await etcd.range(keys.nodes, keys_only=True)
    if found := sorted({node.lease for node in nodes if node.lease}):
        leases = _Leases(etcd, found)
        for prefix in (keys.endpoints, keys.blocks, keys.nodes):
            await leases.detach(prefix)


class _Leases:
    """Leases that are kept alive while keys are detached from them.

    A million endpoints take longer to rewrite than a lease lasts.
    """

    def __init__(self, etcd: Etcd, leases: Sequence[int]) -> None:
        self._etcd = etcd
        self._leases = leases
        self._clock = asyncio.get_running_loop().time
        self._renew_at = self._clock()

    async def detach(self, prefix: str) -> None:
        """Write each leased key below a prefix again, with the same value and without a lease."""
        detached, is_complete = 0, False
        while not is_complete:
            is_complete = True
            await self._renew_if_due()
            async for page, _ in self._etcd.pages(prefix):
                leased = [record for record in page if record.lease]
                for first in range(0, len(leased), KEYS_PER_TRANSACTION):
                    await self._renew_if_due()
                    some = leased[first : first + KEYS_PER_TRANSACTION]
                    if (await self._etcd.txn(_without_lease(some))).succeeded:
                        detached += len(some)
                    else:
                        is_complete = False
        if detached:
            log.info(
                "migrated %d etcd keys under %s from an earlier release: they no longer expire with a lease",
                detached,
                prefix,
            )

    async def _renew_if_due(self) -> None:
        if self._clock() < self._renew_at:
            return
        for first in range(0, len(self._leases), MAX_RENEWALS):
            await asyncio.gather(*map(self._renew, self._leases[first : first + MAX_RENEWALS]))
        self._renew_at = self._clock() + RENEWAL_SECONDS

    async def _renew(self, lease: int) -> None:
        with suppress(LeaseNotFound):  # its keys are gone; the node's agent will write them again
            await self._etcd.keep_alive(lease)


def _without_lease(records: Sequence[Record]) -> Txn:
    conditions = [unchanged(record.key, record.mod_revision) for record in records]
    return Txn(conditions, [put(record.key, record.value) for record in records])


async def _move_flow_summary(etcd: Etcd, keys: Keys) -> None:
    """Move the flow record's summary from the key ``book`` to the key ``summary``.

    Both exist if format version 2 ran in between, because it started a summary of its own. A
    ``book`` that cannot be read is logged and stays in etcd.
    """
    old_key, new_key = keys.flows + "book", keys.flow_summary
    while (book := await etcd.get(old_key)) is not None:
        summary = await etcd.get(new_key)
        if (merged := _read_summary(book)) is None:
            return
        if summary is not None and (later := _read_summary(summary)) is not None:
            merged = RecordSummary(min(merged.since_ns, later.since_ns), merged.evicted + later.evicted)
        as_read = (
            unchanged(old_key, book.mod_revision),
            absent(new_key) if summary is None else unchanged(new_key, summary.mod_revision),
        )
        await etcd.txn(Txn(as_read, (put(new_key, msgspec.json.encode(merged)), delete(old_key))))


def _read_summary(record: Record) -> RecordSummary | None:
    return Unreadable().guard(record.key, lambda: msgspec.json.decode(record.value, type=RecordSummary), None)
