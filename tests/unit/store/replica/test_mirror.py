"""Tests a replica's copy of etcd across restores: stale keys are dropped, and live state is written
back.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

import pytest

from cilia.contracts.ids import history_of
from cilia.contracts.keys import Keys
from cilia.store.kvstore import Record, Reset, Restored, Txn, put
from cilia.store.replica.live_rows import LiveRows, restore_rows
from cilia.store.replica.marks import MAX_STARTS, Step
from cilia.store.replica.mirror import LOCK_SECONDS, RESTORE_SECONDS, Mirror
from tests.fakes.clock import end, in_fake_time, now
from tests.fakes.etcd import FakeEtcd

KEYS = Keys("test")
POD, POLICY = KEYS.endpoints + "n1/1", KEYS.policies + "web"


class Follower:
    """A service that mirrors endpoints, which survive, and policies."""

    def __init__(self, etcd: FakeEtcd, service: str = "identity") -> None:
        self.etcd = etcd
        self.mirror = Mirror(etcd, KEYS, service, clock=now)
        self._rows: dict[str, bytes] = {}
        self.revisions: list[int] = []

    @property
    def rows(self) -> dict[str, bytes]:
        return {key: value for key, value in self._rows.items() if key.startswith((KEYS.endpoints, KEYS.policies))}

    async def run(self) -> None:
        live_rows = LiveRows((KEYS.endpoints,), self._surviving)
        async for step in self.mirror.follow((KEYS.endpoints, KEYS.policies), live_rows):
            self.revisions.append(step.revision)
            if isinstance(step, Reset):
                self._rows = {record.key: record.value for record in step.records}
                continue
            for event in step.events:
                if event.removed:
                    del self._rows[event.key]
                else:
                    self._rows[event.key] = event.record.value

    def _surviving(self) -> Mapping[str, bytes]:
        return {key: value for key, value in self.rows.items() if key.startswith(KEYS.endpoints)}


@asynccontextmanager
async def following(etcd: FakeEtcd, service: str = "identity") -> AsyncIterator[Follower]:
    follower = Follower(etcd, service)
    running = asyncio.create_task(follower.run())
    try:
        await asyncio.sleep(0.1)
        yield follower
        assert follower.revisions == sorted(follower.revisions), "revisions never go back"
    finally:
        await end(running)


def populated() -> FakeEtcd:
    etcd = FakeEtcd(now)
    etcd.set(POD, b"old")
    etcd.set(POLICY, b"old")
    return etcd


@pytest.mark.parametrize("written_since", [0, 1, 100])
def test_etcd_restore_reverts_policies_but_keeps_live_endpoints(written_since: int) -> None:
    """Also if its revision has overtaken what was known, by writes of others."""

    @in_fake_time
    async def run() -> None:
        etcd = populated()
        backup = etcd.back_up()
        async with following(etcd) as follower:
            etcd.set(POLICY, b"new")
            etcd.set(POLICY + "-2", b"new")
            etcd.set(POD, b"new")
            etcd.set(KEYS.endpoints + "n1/2", b"new")
            await asyncio.sleep(1)
            etcd.restore(backup)
            for number in range(written_since):
                etcd.set(KEYS.flows, str(number).encode())
            await asyncio.sleep(2 * RESTORE_SECONDS)
            assert follower.rows == {POLICY: b"old", POD: b"new", KEYS.endpoints + "n1/2": b"new"}
            assert follower.rows.keys() <= set(etcd.keys(KEYS.root))
            assert follower.mirror.epoch == 2
            assert history_of(follower.revisions[-1]) == 1

    run()


def test_repeated_etcd_restores_keep_only_the_latest_marks_of_starts() -> None:
    @in_fake_time
    async def run() -> None:
        etcd = populated()
        async with following(etcd) as follower:
            for _ in range(MAX_STARTS + 2):
                backup = etcd.back_up()
                etcd.set(POLICY, b"new")
                await asyncio.sleep(1)
                etcd.restore(backup)
                await asyncio.sleep(2 * RESTORE_SECONDS)
            assert history_of(follower.revisions[-1]) == MAX_STARTS + 2
            assert len(etcd.keys(f"{KEYS.history('identity')}/{Step.STARTED}/")) == MAX_STARTS

    run()


@pytest.mark.parametrize("has_remotes", [False, True])
def test_etcd_restore_recovery_waits_for_mesh_component_only_with_remote_clusters(has_remotes: bool) -> None:
    @in_fake_time
    async def run() -> None:
        etcd = populated()
        etcd.set(KEYS.history("ipam"), b"0")
        if has_remotes:
            etcd.set(KEYS.remotes + "b", b"")
        async with following(etcd) as follower:
            backup = etcd.back_up()
            etcd.set(POD, b"new")
            await asyncio.sleep(1)
            etcd.restore(backup)
            await asyncio.sleep(1)
            etcd.set(KEYS.history("ipam"), b"1")
            await asyncio.sleep(1)
            assert history_of(follower.revisions[-1]) == (0 if has_remotes else 1)
            etcd.set(KEYS.history("mesh"), b"1")
            await asyncio.sleep(1)
            assert history_of(follower.revisions[-1]) == 1

    run()


@in_fake_time
async def test_etcd_reconnect_without_restore_leaves_replica_cache_unchanged() -> None:
    etcd = populated()
    async with following(etcd) as follower:
        etcd.set(POD, b"new")
        await asyncio.sleep(1)
        etcd.restore(etcd.back_up())
        etcd.remove(POD)
        await asyncio.sleep(2 * RESTORE_SECONDS)
        assert follower.rows == {POLICY: b"old"}
        assert follower.mirror.epoch == 1


@in_fake_time
async def test_replica_detects_etcd_restore_on_demand() -> None:
    etcd = populated()
    async with following(etcd) as follower:
        backup = etcd.back_up()
        etcd.set(POD, b"new")
        await asyncio.sleep(1)
        await follower.mirror.confirm()
        etcd.restore(backup)
        etcd.set(POLICY, b"of somebody who noticed nothing")
        with pytest.raises(Restored):
            await follower.mirror.confirm()
        await asyncio.sleep(2 * RESTORE_SECONDS)
        await follower.mirror.confirm()


@in_fake_time
async def test_subscriber_revision_ahead_of_etcd_is_treated_as_etcd_restore() -> None:
    """All replicas were away when etcd was restored: only who subscribes to a table can tell."""
    etcd = populated()
    async with following(etcd) as follower:
        follower.mirror.expect(etcd.revision + 1)
        await asyncio.sleep(1)
        assert follower.mirror.epoch == 1, "etcd got there"
        follower.mirror.expect(etcd.revision + 100)
        await asyncio.sleep(2 * RESTORE_SECONDS)
        assert follower.mirror.epoch == 2
        assert follower.rows == {POD: b"old", POLICY: b"old"}


@in_fake_time
async def test_new_etcd_restore_epoch_triggers_full_replica_resync() -> None:
    etcd = populated()
    async with following(etcd) as follower:
        etcd.set(KEYS.history("ipam"), b"3")
        await asyncio.sleep(1)
        assert follower.mirror.epoch == 4
        assert history_of(follower.revisions[-1]) == 3
        assert follower.rows.keys() == {POD, POLICY}


@in_fake_time
async def test_replica_tracks_time_since_last_etcd_response() -> None:
    etcd = populated()
    async with following(etcd) as follower:
        for _ in range(20):
            await asyncio.sleep(0.3)
            assert follower.mirror.silence <= 1
        etcd.away = True
        await asyncio.sleep(5)
        assert 4 < follower.mirror.silence <= 6


class _BegunMeanwhile(FakeEtcd):
    """An etcd in which another service begins a history right after the first look at them."""

    async def range(
        self, prefix: str, *, revision: int = 0, page: int = 0, keys_only: bool = False
    ) -> tuple[list[Record], int]:
        answer = await super().range(prefix, revision=revision, page=page, keys_only=keys_only)
        if prefix == KEYS.histories and self.value(KEYS.history("operator")) is None:
            self.set(KEYS.history("operator"), b"1")
        return answer


@in_fake_time
async def test_replica_adopts_etcd_restore_epoch_that_changes_during_startup() -> None:
    etcd = _BegunMeanwhile(now)
    async with following(etcd) as follower:
        await asyncio.sleep(RESTORE_SECONDS)
        assert (etcd.history, follower.mirror.epoch) == (1, 2)
        assert [*map(history_of, follower.revisions)] == [1] * len(follower.revisions)


@in_fake_time
async def test_starting_component_waits_until_live_state_is_rewritten_to_restored_etcd() -> None:
    async def write_slowly(etcd: FakeEtcd, live_rows: LiveRows) -> None:
        await asyncio.sleep(60)
        await restore_rows(etcd, live_rows)

    etcd = populated()
    backup = etcd.back_up()
    etcd.set(POD, b"new")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("cilia.store.replica.mirror.restore_rows", write_slowly)
        async with following(etcd):
            etcd.restore(backup)
            await asyncio.sleep(2)
            async with following(etcd, "policy") as late:
                await asyncio.sleep(55)
                assert not late.revisions
                await asyncio.sleep(3 * RESTORE_SECONDS)
                assert late.rows[POD] == b"new"


@pytest.mark.parametrize("service", ["identity", "ipam"])
@in_fake_time
async def test_replica_stops_waiting_for_etcd_restore_recovery_when_its_writer_dies(service: str) -> None:
    etcd = populated()
    backup = etcd.back_up()
    etcd.set(POD, b"new")
    async with following(etcd, service) as follower:
        etcd.restore(backup)
        lease = await etcd.grant(LOCK_SECONDS)
        etcd.apply(Txn((), (put(KEYS.restore_lock("identity"), b"", lease),)))
        for _ in range(30):
            await asyncio.sleep(2)
            await etcd.keep_alive(lease)
        assert (history_of(follower.revisions[-1]), etcd.value(KEYS.history("identity"))) == (0, None)
        await asyncio.sleep(LOCK_SECONDS + RESTORE_SECONDS + 2)
        assert (history_of(follower.revisions[-1]), follower.rows[POD]) == (1, b"new")
