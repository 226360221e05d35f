"""Watches etcd for a component's replica, and recovers when etcd is restored from a backup.

After a restore, user configuration reverts to the backup. Nodes, identities and endpoints describe
what is running now, so they must not revert. The components that own them write them back to etcd
from memory.
"""

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from math import inf
from typing import Final

from cilia.contracts.ids import history_of
from cilia.contracts.keys import Keys
from cilia.contracts.principals import Role
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import (
    Changes,
    Etcd,
    KvstoreError,
    Record,
    Reset,
    Restored,
    RestoreDetector,
    Txn,
    absent,
    put,
    replicate,
)
from cilia.store.kvstore.errors import LeaseNotFound
from cilia.store.kvstore.members import REPLY_SECONDS
from cilia.store.replica.barrier import Barrier
from cilia.store.replica.formats import check_formats, format_keys, upgrade_format
from cilia.store.replica.live_rows import LiveRows, restore_rows
from cilia.store.replica.marks import Marks, Step, mark_key, put_mark, start_id
from cilia.store.replica.rebuild import HISTORY_STEP
from cilia.store.replica.witnesses import Witnesses

log = logging.getLogger(__name__)

RESTORING_ROLES: Final = ("ipam", "identity")
"""Components that rewrite their live state after a restore. mesh also does if it has remotes."""
RESTORE_SECONDS: Final = 5.0
"""Time allowed for a component to start rewriting its rows, or to replace a failed replica."""
HEAD_START_SECONDS: Final = 3.0
"""Time that a replica with outdated rows gives the others to write theirs first."""
FIRST_DELAY_SECONDS: Final = 0.05
MAX_DELAY_SECONDS: Final = 0.5
LOCK_SECONDS: Final = 10


class Mirror:
    """Watches etcd for one replica of a component.

    The replica that detects a restore records it in etcd (:mod:`cilia.store.kvstore.history`), and
    all replicas reload their state. Components wait until nodes, identities and endpoints are
    written back, so that no table loses a running pod. A restore also invalidates the agents'
    registrations. They therefore register again, and supply any records that are still missing.

    Args:
        clock: Returns the time in seconds.
    """

    def __init__(self, etcd: Etcd, keys: Keys, service: str, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._etcd = etcd
        self._keys = keys
        self._service = service
        self._clock = clock
        self._received = -inf
        self._taking_in = False
        self._expected = 0
        self._detector = RestoreDetector()
        self._is_outdated = False
        """A subscriber has seen newer state than this replica has, or none confirms its state."""
        self._revision = 0
        self.witnesses: Witnesses | None = None
        self.barrier = Barrier(etcd, keys, service)

    @property
    def epoch(self) -> int:
        """The epoch of the published tables. It increases when etcd is restored from a backup."""
        return self._etcd.history + 1

    @property
    def silence(self) -> float:
        """Seconds since the last update from etcd was processed; infinite before the first."""
        return 0.0 if self._taking_in else self._clock() - self._received

    def expect(self, revision: int) -> None:
        """Record a revision that a subscriber has seen. If etcd is older, it was restored."""
        self._expected = max(self._expected, revision)

    async def confirm(self) -> int:
        """Check that etcd was not restored since this replica loaded its state.

        A replica detects a restore with a delay, during which other replicas may already write.

        Returns:
            The current revision of etcd.

        Raises:
            Restored: etcd was restored, so a new history will begin.
            Unavailable: etcd does not respond.
        """
        return await self._detector.check(self._etcd)

    async def confirm_complete(self) -> None:
        """Like :meth:`confirm`, but also raise Restored during a recovery."""
        if self.barrier.is_recovering:
            raise Restored(0, "its data has not been read again")
        await self.confirm()

    async def has_lost_data(self) -> bool:
        """Return True from a restore until the end of its recovery.

        This asks etcd, because the watch may not have reconnected since the restore.
        """
        try:
            async with asyncio.timeout(REPLY_SECONDS):
                await self.confirm_complete()
        except Restored:
            return True
        except (Unavailable, KvstoreError, TimeoutError) as error:
            log.debug("failed to check whether etcd was restored: %r", error)
        return self.barrier.is_recovering

    async def follow(
        self, prefixes: Sequence[str], live_rows: LiveRows | None = None
    ) -> AsyncGenerator[Reset | Changes, None]:
        """Yield all keys under ``prefixes``, and then each change. Start over after a restore.

        Args:
            live_rows: The rows to rewrite after a restore, as of the last yielded step.

        Raises:
            Unavailable: etcd does not respond to the first read.
            UnsupportedFormat: A newer release has written to etcd. That step is not yielded.
        """
        keys, backoff = self._keys, Backoff(FIRST_DELAY_SECONDS, MAX_DELAY_SECONDS)
        while True:
            try:
                if await self._is_being_restored():
                    await self._wait_for_restores()
                await self._enter_newest_history()
                self._detector = RestoreDetector()
                told = replicate(self._etcd, keys.root, (*prefixes, keys.histories, *format_keys(keys)), self._detector)
                async with aclosing(told) as steps:
                    async for step in steps:
                        check_formats(keys, _written_records(step, keys.all_progress))
                        if self._begins_history(step):
                            break
                        self._taking_in = self._received > -inf
                        self.barrier.receive(step)
                        yield step
                        self.barrier.apply()
                        self._is_outdated, self._revision = False, step.revision
                        self._received, self._taking_in = self._clock(), False
                        await self._check_expected()
                backoff.reset()
            except Restored as error:
                log.error("%s; reloading all state from etcd", error)
                self._etcd.begin_history(max(self._etcd.history, history_of(error.known)) + 1)
                await self._restore_live_rows(live_rows if self._received > -inf else None)
            except Unavailable as error:
                if self._received == -inf:
                    raise
                log.warning("failed to read from etcd, will retry: %s", error)
                await backoff.sleep()
            finally:
                self._taking_in = False

    def _begins_history(self, step: Reset | Changes) -> bool:
        """Return True if a step contains a newer history number.

        Even the initial load can, if the number was written after this replica last read it.
        """
        numbers = (int(record.value) for record in _written_records(step, self._keys.histories))
        return any(number > self._etcd.history for number in numbers)

    async def _check_expected(self) -> None:
        """Check that etcd has the revision that subscribers have seen, and catch up with it.

        One write does both. It returns etcd's revision, and it advances the watch even if no other
        key of the cluster has changed.

        Raises:
            Restored: etcd is older than the expected revision.
        """
        if not self._expected:
            return
        try:
            revision = await self._etcd.put(self._keys.progress(self._service), b"")
        except Restored:
            raise
        except Unavailable:
            return  # checked again after the next step
        expected, self._expected = self._expected, 0
        if revision < expected:
            self._is_outdated = True
            raise Restored(expected, f"etcd is now at revision {revision}")

    async def _read_histories(self) -> dict[str, int]:
        """Return the history number that each component has stored."""
        records, _ = await self._etcd.range(self._keys.histories)
        return {record.key.removeprefix(self._keys.histories): int(record.value) for record in records}

    async def _enter_newest_history(self) -> None:
        newest = max((await self._read_histories()).values(), default=0)
        if newest > self._etcd.history:
            self._etcd.begin_history(newest)

    async def _restoring_roles(self) -> tuple[str, ...]:
        remotes, _ = await self._etcd.range(self._keys.remotes, keys_only=True)
        return (*RESTORING_ROLES, Role.MESH) if remotes else RESTORING_ROLES

    async def _restore_live_rows(self, live_rows: LiveRows | None) -> None:
        """Write the live rows and the history number, then wait for the other components' rows."""
        backoff, is_checked = Backoff(FIRST_DELAY_SECONDS, MAX_DELAY_SECONDS), live_rows is None
        while True:
            try:
                await self._enter_newest_history()
                if not is_checked and not await self._is_written():
                    is_checked = True
                    await self._yield_if_outdated()
                    continue
                if await self._is_written() or await self._write_back(live_rows):
                    await self._wait_for_restores()
                    await self._enter_newest_history()
                    if await self._is_written():  # else a newer history began during the wait
                        return
            except Restored as error:
                self._etcd.begin_history(max(self._etcd.history, history_of(error.known)) + 1)
            except Unavailable as error:
                log.warning(
                    "failed to write live state back to etcd after a restore from a backup, will retry: %s", error
                )
            await backoff.sleep()

    async def _yield_if_outdated(self) -> None:
        """Give the other replicas a head start, unless this replica's memory is current."""
        until = self._clock() + HEAD_START_SECONDS
        if self.witnesses and not await self.witnesses.confirm(self._revision):
            self._is_outdated = True
        if self._is_outdated or self._has_missed_a_history:
            log.warning("this replica's state may be outdated; letting other replicas write theirs to etcd first")
            await asyncio.sleep(until - self._clock())

    @property
    def _has_missed_a_history(self) -> bool:
        """Whether this replica has missed an earlier loss of data. A rebuild does not count."""
        return 1 < self._etcd.history - self.barrier.marks.history < HISTORY_STEP

    async def _is_written(self) -> bool:
        """Return true if etcd has this component's rows in this history.

        Either a replica has written them back, or the agents have sent them to a new replica.
        """
        keys, history = self._keys, self._etcd.history
        marks = Marks(keys, (await self._etcd.range(keys.histories))[0])
        if (own := marks.records.get(keys.history(self._service))) and int(own.value) >= history:
            return True
        unseen = marks.records.keys() - self.barrier.marks.records.keys()
        has_new_replica = any(key.startswith(mark_key(keys, self._service, Step.STARTED)) for key in unseen)
        return has_new_replica and marks.history >= history and marks.has(Step.REGISTERED)

    async def _write_back(self, live_rows: LiveRows | None) -> bool:
        """Write the rows and the history number; return false if another replica is doing so."""
        async with try_lock(self._etcd, self._keys.restore_lock(self._service)) as is_held:
            if is_held and not await self._is_written():
                await upgrade_format(self._etcd, self._keys, self._service)  # the backup may be older
                if live_rows is not None:
                    await restore_rows(self._etcd, live_rows)
                await self._begin_recovery(has_rewritten=live_rows is not None)
            return is_held

    async def _begin_recovery(self, *, has_rewritten: bool) -> None:
        """Store the history number together with the marks that keep the agents waiting."""
        keys, service, history, known = self._keys, self._service, self._etcd.history, self.barrier.marks
        mark = partial(put_mark, keys, service, history)
        writes = [put(keys.history(service), str(history).encode()), mark(Step.HELD)]
        writes.append(mark(Step.STARTED, start_id(service)))  # the new history needs checkpoints of its own
        is_outdated = self._is_outdated or self._has_missed_a_history
        if has_rewritten and not is_outdated and not known.is_before(Step.REWRITTEN, service):
            writes.append(mark(Step.REWRITTEN, service))
        for step, names in ((Step.AWAITED, known.sources), (Step.REMEMBERED, known.notes)):
            for name in names if service == Role.IPAM else ():
                await self._etcd.txn(Txn((), (mark(Step.HELD), mark(step, name))))
        await self._etcd.txn(Txn((), writes))
        await self.barrier.delete_old_starts()

    async def _is_being_restored(self) -> bool:
        locks = {self._keys.restore_lock(owner) for owner in (*RESTORING_ROLES, Role.MESH)}
        records, _ = await self._etcd.range(self._keys.all_progress, keys_only=True)
        return any(record.key in locks for record in records)

    async def _wait_for_restores(self) -> None:
        """Wait until all live rows are rewritten, or no component has been writing for a while."""
        log.info("waiting for nodes and endpoints to be written back to the restored etcd")
        backoff, until = Backoff(FIRST_DELAY_SECONDS, MAX_DELAY_SECONDS), self._clock() + RESTORE_SECONDS
        while True:
            if await self._is_being_restored():
                until = self._clock() + RESTORE_SECONDS
            else:
                begun, owners = await self._read_histories(), await self._restoring_roles()
                history = self._etcd.history or max((1, *begun.values()))
                if self._clock() > until or all(begun.get(owner, 0) >= history for owner in owners):
                    return
            await backoff.sleep()


def _written_records(step: Reset | Changes, prefix: str) -> Iterator[Record]:
    return (each.record for each in step.events_below(prefix) if not each.removed)


@asynccontextmanager
async def try_lock(etcd: Etcd, key: str) -> AsyncIterator[bool]:
    """Hold the lock during a block; yield false if another replica holds it.

    A replica holds the lock while it writes live state, such as nodes and endpoints, back to etcd.
    Other components wait for the lock's release. The lock also keeps two replicas from writing at
    the same time, which would make most of their transactions fail. It expires if its holder dies
    or hangs.

    Raises:
        Unavailable: etcd did not respond in time.
    """
    if await etcd.get(key):
        yield False
        return
    lease = await etcd.grant(LOCK_SECONDS)
    renewal = asyncio.create_task(_renew(etcd, lease))
    try:
        is_held = False
        with suppress(LeaseNotFound):
            is_held = (await etcd.txn(Txn((absent(key),), (put(key, b"", lease),)))).succeeded
        yield is_held
    finally:
        renewal.cancel()
        await asyncio.wait([renewal])
        with suppress(Unavailable):
            await etcd.revoke(lease)


async def _renew(etcd: Etcd, lease: int) -> None:
    with suppress(LeaseNotFound):  # the rows are still worth writing
        while True:
            await asyncio.sleep(LOCK_SECONDS / 5)
            with suppress(Unavailable):
                await etcd.keep_alive(lease)
