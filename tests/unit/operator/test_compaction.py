"""The compaction monitor against a real etcd, with a clock that the test sets."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from cilia.store.kvstore import Etcd, EtcdConfig, connect_kvstore
from laboratory.programs.servers import start_etcd
from services.operator.checker import CompactionMonitor

MAX_SECONDS = 100


class Rig:
    def __init__(self, etcd: Etcd) -> None:
        self.etcd = etcd
        self._now = 0.0
        self._monitor = CompactionMonitor(etcd, "probe", lambda: self._now)

    async def write(self) -> int:
        return await self.etcd.put("key", b"")

    async def is_overdue_after(self, seconds: float) -> bool | None:
        self._now += seconds
        return await self._monitor.is_overdue(MAX_SECONDS)


@pytest.fixture
async def rig(tmp_path: Path) -> AsyncIterator[Rig]:
    with start_etcd(tmp_path) as server:
        async with connect_kvstore(EtcdConfig(endpoints=(server.address,))) as etcd:
            yield Rig(etcd)


@pytest.mark.parametrize("was_compacted_once", [False, True])
async def test_etcd_compaction_is_reported_overdue_when_write_stays_uncompacted_too_long(rig, was_compacted_once):
    if was_compacted_once:
        await rig.etcd.compact(await rig.write())
    assert await rig.is_overdue_after(0) is None
    revision = await rig.write()
    assert await rig.is_overdue_after(1) is None
    assert await rig.is_overdue_after(MAX_SECONDS) is None
    assert await rig.is_overdue_after(1) is True
    await rig.etcd.compact(revision)
    assert await rig.is_overdue_after(1) is False


async def test_etcd_compaction_is_not_overdue_on_first_write_after_idle_period(rig):
    await rig.write()
    for _ in range(3):
        assert not await rig.is_overdue_after(10 * MAX_SECONDS)
    await rig.write()
    assert not await rig.is_overdue_after(10 * MAX_SECONDS)


async def test_etcd_compaction_with_long_retention_is_not_overdue_while_it_advances(rig):
    for old in [await rig.write() for _ in range(20)][:6]:
        await rig.etcd.compact(old)
        for _ in range(2):
            await rig.write()
            assert not await rig.is_overdue_after(0.9 * MAX_SECONDS)


async def test_etcd_compaction_is_still_monitored_after_a_restore(rig):
    await rig.write()
    await rig.is_overdue_after(0)
    rig.etcd.begin_history(1)
    assert not await rig.is_overdue_after(1)
    revision = await rig.write()
    assert not await rig.is_overdue_after(1)
    assert await rig.is_overdue_after(MAX_SECONDS + 1)
    await rig.etcd.compact(revision)
    assert await rig.is_overdue_after(1) is False
