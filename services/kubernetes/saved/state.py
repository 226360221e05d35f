"""Copies etcd's irreplaceable keys to Secrets, and fills a new etcd from them."""

import asyncio
import logging
import time
from collections.abc import Iterable, Iterator
from contextlib import aclosing, suppress
from itertools import chain
from typing import Final

import msgspec

from cilia.contracts.keys import Keys
from cilia.contracts.principals import ELECTED
from cilia.contracts.saved_state import DAMAGED, UNSAVED, problem_key, reached_key, request_key
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore import (
    Changes,
    Etcd,
    Event,
    KvstoreError,
    Op,
    Reset,
    Txn,
    absent,
    delete,
    present,
    put,
    replicate,
)
from cilia.store.replica.marks import Marks, Step, put_mark
from services.kubernetes.api.client import Client
from services.kubernetes.api.errors import Conflict, LeadershipLost
from services.kubernetes.saved.choice import SavedKeys, Saving
from services.kubernetes.saved.pages import Entry, batches, pack
from services.kubernetes.saved.recent import Differences, RecentFlows, RecentHistory
from services.kubernetes.saved.secrets import CopyDamaged, EtcdEmptied, SecretCopy, StateTooLarge

__all__ = ["EtcdEmptied", "SavedState"]

log = logging.getLogger(__name__)
MIN_BATCH_SECONDS: Final = 1.0
BYTES_PER_SECOND: Final = 50_000
"""Rate at which batched changes may rewrite the head Secret."""
VERIFY_SECONDS: Final = 600.0
"""Interval of the check that the Secrets are intact."""
FLOWS_SECONDS: Final = 600.0
"""Interval at which the recorded flows are saved. Their counters change all the time."""
RECENT_BYTES: Final = (12_000_000, 3_000_000, 0)
"""Space for the history and the recorded flows. The next one applies if the rest needs more."""
MARK_WRITER: Final = "manager"


class SavedState:
    """The saved state of one installation.

    Both methods need etcd's admin, and the epoch that the ConfigMap ``cilia-servers`` names. They
    raise Unavailable or KvstoreError if etcd or the API server fails, and may then be called again.
    """

    def __init__(self, client: Client, *, namespace: str, cluster: str) -> None:
        self._client, self._namespace, self._cluster, self._keys = client, namespace, cluster, Keys(cluster)
        self._recent_bytes = [*RECENT_BYTES]

    async def save_changes(self, etcd: Etcd, epoch: str) -> None:
        """Replace the saved state with etcd's, and keep it current until cancelled.

        Raises:
            EtcdEmptied: etcd has lost its keys during this epoch. The saved state is unchanged.
        """
        copy, key = SecretCopy(self._client, self._namespace), reached_key(self._keys)
        etcd.is_relaxed = lambda: True  # an idle watch needs only rare probes
        try:
            if await copy.open(epoch) != epoch:  # a first installation, adopted data, or a backup
                await etcd.put(key, msgspec.json.encode(copy.reached))
            elif await etcd.get(key) is None:
                raise EtcdEmptied
            await copy.claim(epoch)
            await self._save_what_fits(etcd, copy)
        except (Conflict, LeadershipLost):  # another manager saves, or the next attempt does
            raise
        except (KvstoreError, Unavailable) as error:
            with suppress(KvstoreError, Unavailable):
                await etcd.put(problem_key(self._keys), str(error).encode())
            raise

    async def _save_what_fits(self, etcd: Etcd, copy: SecretCopy) -> None:
        while True:
            try:
                await Saver(etcd, copy, self._cluster, self._recent_bytes[0]).run()
            except StateTooLarge:  # nothing was written, and the next saver begins with a snapshot
                if len(self._recent_bytes) == 1:
                    raise
                del self._recent_bytes[0]
                log.warning("the saved state is full, so history and flows get %d bytes", self._recent_bytes[0])

    async def write_back(self, etcd: Etcd, epoch: str) -> bool:
        """Fill a new etcd. Once that has succeeded, further calls write nothing to it.

        Returns:
            False if there is no complete copy. A damaged one makes the recovery wait for an admin.
        """
        copy, keys, last = SecretCopy(self._client, self._namespace), self._keys, list[Op]()
        await copy.open(epoch)
        await copy.claim(epoch)
        try:
            records = await copy.read()
        except CopyDamaged as error:
            log.error("failed to read the saved state, so nodes keep their maps; see 'cilia status': %s", error)
            records, last = None, [put_mark(keys, MARK_WRITER, 0, Step.AWAITED, DAMAGED)]
        is_unfilled = (absent(reached_key(keys)),)
        for batch in batches(records or (), etcd.limits.operations):
            await etcd.txn(Txn(is_unfilled, [put(key, value or b"") for key, value in batch]))
        await etcd.txn(Txn(is_unfilled, [*last, put(reached_key(keys), msgspec.json.encode(copy.reached))]))
        return records is not None


class Saver:
    """Keeps a claimed copy current. One loop collects whole revisions, and another saves them."""

    def __init__(self, etcd: Etcd, copy: SecretCopy, cluster: str, recent_bytes: int) -> None:
        self._etcd, self._copy, self._keys, self._choice = etcd, copy, Keys(cluster), SavedKeys(cluster)
        self._requests = tuple(request_key(self._keys, each) for each in ELECTED)
        self._hashes: dict[int, int] = {}
        """Hashes of the saved keys and their values, which take less memory than the records."""
        self._snapshot: list[bytes] | None = None
        self._pending: dict[str, bytes | None] = {}
        self._marks, self._revision = Marks(self._keys), 0
        self._changed, self._urgent = Wakeup(), Wakeup()
        self._history_bytes = {
            self._keys.policy_revisions: recent_bytes // 2,
            self._keys.service_revisions: recent_bytes // 6,
        }
        self._flow_bytes = recent_bytes // 3
        self._histories: dict[str, RecentHistory] = {}
        self._flows, self._flows_due = RecentFlows(self._keys, 0), 0.0

    async def run(self) -> None:
        """Run until cancelled, or until etcd or the API server fails."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._follow())
                group.create_task(self._save_when_due())
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None

    async def _follow(self) -> None:
        while True:
            await self._follow_one_history()

    async def _follow_one_history(self) -> None:
        """Collect changes until a recovery begins a new history, which renumbers the entries."""
        marks = (*self._requests, self._keys.histories, reached_key(self._keys))
        prefixes, history = (*self._choice.prefixes, *self._history_bytes, *marks), 0
        async with aclosing(replicate(self._etcd, "cilia/", prefixes)) as steps:
            async for step in steps:
                if isinstance(step, Reset):
                    is_urgent, history = await self._reset(step), self._marks.history
                else:
                    is_urgent = self._collect(step)
                self._revision = step.revision
                if is_urgent:
                    self._urgent.set()
                if is_urgent or self._pending:
                    self._changed.set()
                del step  # a snapshot is large
                if self._marks.history != history:
                    return
                if time.monotonic() >= self._flows_due and (flows := await self._read_flows()):
                    self._pending |= flows
                    self._changed.set()

    async def _reset(self, step: Reset) -> bool:
        if not any(step.below(reached_key(self._keys))):
            raise EtcdEmptied
        self._hashes.clear()
        marks = Marks(self._keys, step.below(self._keys.histories))
        self._histories = {prefix: RecentHistory(marks.history, size) for prefix, size in self._history_bytes.items()}
        self._flows = RecentFlows(self._keys, self._flow_bytes)
        recent = chain((await self._read_flows()).items(), self._history_differences(step))
        entries = chain(self._differences(step.events), (each for each in recent if each[1] is not None))
        self._snapshot = await asyncio.to_thread(pack, entries)
        self._pending, self._marks = {}, marks
        return True

    async def _read_flows(self) -> Differences:
        self._flows_due = time.monotonic() + FLOWS_SECONDS
        records = [each async for page, _ in self._etcd.pages(self._keys.flows) for each in page]
        return self._flows.replace(records, time.time_ns())

    def _history_differences(self, step: Reset | Changes) -> Iterator[Entry]:
        for prefix, history in self._histories.items():
            yield from history.apply(step.events_below(prefix)).items()

    def _collect(self, step: Changes) -> bool:
        """Note the changes of a step. Return True if they must be saved at once."""
        keys = self._keys
        if any(each.removed and each.key == reached_key(keys) for each in step.events):
            raise EtcdEmptied
        if marks := {e.key: None if e.removed else e.record for e in step.events if e.key.startswith(keys.histories)}:
            self._marks = Marks(keys, filter(None, (self._marks.records | marks).values()))
        changes = dict(self._differences(step.events))
        self._pending |= changes | dict(self._history_differences(step))
        is_requested = bool(marks) or any(each.key in self._requests for each in step.events)
        return is_requested or any(self._choice.saving_of(key, b"") is Saving.AT_ONCE for key in changes)

    def _differences(self, events: Iterable[Event]) -> Iterator[Entry]:
        for event in events:
            key, value = event.key, event.record.value
            if event.removed or self._choice.saving_of(key, value) is Saving.NEVER:
                if self._hashes.pop(hash(key), None) is not None:
                    yield key, None
            elif self._hashes.get(hash(key)) != hash(value):
                self._hashes[hash(key)] = hash(value)
                yield key, value

    async def _save_when_due(self) -> None:
        clock = asyncio.get_running_loop().time
        save_at, verify_at = clock(), clock() + VERIFY_SECONDS
        while True:
            if is_changed := await self._changed.wait(max(0.0, verify_at - clock())):
                await self._urgent.wait(max(0.0, save_at - clock()))
            if DAMAGED in self._marks.sources:  # a further rebuild must find the damage too
                verify_at = clock() + VERIFY_SECONDS
                continue
            if is_changed and (size := await self._save()):
                save_at = clock() + max(MIN_BATCH_SECONDS, size / BYTES_PER_SECOND)
            if clock() >= verify_at:
                await self._copy.verify()
                verify_at = clock() + VERIFY_SECONDS

    async def _save(self) -> int:
        """Save the collected changes, and tell the components. Return the bytes of the head."""
        keys, copy, marks, size = self._keys, self._copy, self._marks, 0
        snapshot, changes, self._snapshot, self._pending = self._snapshot, self._pending, None, {}
        reached = copy.reached.advanced(self._etcd.seen_cluster_id, self._revision)
        covered = [each for each in marks.sources if each.startswith(UNSAVED) and reached.covers(each)]
        if snapshot is not None:
            copy.begin(snapshot)
        if snapshot is not None or changes or not all(map(copy.reached.covers, covered)):
            size = await copy.save(changes, reached)
        writes = (put(reached_key(keys), msgspec.json.encode(reached)), delete(problem_key(keys)))
        await self._etcd.txn(Txn((present(reached_key(keys)),), writes))
        for source in covered:
            await self._settle(marks, source)
        return size

    async def _settle(self, marks: Marks, source: str) -> None:
        """Remove a source. In a recovery, mark it as read, because the agents still report it."""
        if not marks.is_before(Step.RELEASED):
            await self._etcd.delete_many([key for key in marks.records if key.endswith(f"/{source}")])
        elif not marks.has(Step.READ, source):
            await self._etcd.txn(Txn((), (put_mark(self._keys, MARK_WRITER, marks.history, Step.READ, source),)))
