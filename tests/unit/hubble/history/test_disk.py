"""The flow archive on real disks that are full, small or hung, and with damaged files."""

import asyncio
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from cilia.cli.localcluster.mounts import unmount_below
from cilia.runtime.errors import Unavailable
from laboratory.faults.disks import Disk
from tests.unit.hubble.history.archives import ALL, Clock, batch, bulky, flow, kept, opened, write

FILE = "flows-v2.sqlite"


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
def disk(data: Path) -> Iterator[Disk]:
    data.mkdir()
    try:
        yield Disk.attach(data, mebibytes=24)
    finally:
        unmount_below(data.parent)


async def test_flow_archive_drops_new_flows_while_disk_is_full(data: Path, disk: Disk) -> None:
    async with opened(data) as archive:
        await write(archive, [flow(1)])
        with disk.full():
            await write(archive, bulky(range(2, 102)))
            assert (await archive.query_flows(ALL)).flows == (flow(1),)
            assert "disk is full" in next(archive.database.warnings())
        await write(archive, [flow(200)])
        assert not [*archive.database.warnings()]
        assert await kept(archive) == [1, 200]
        assert (archive.counters.written, archive.counters.dropped) == (2, 100)


async def test_flow_archive_starts_on_full_disk(data: Path, disk: Disk) -> None:
    async with opened(data) as archive:
        with disk.full(), pytest.raises(Unavailable, match=FILE):
            await archive.query_flows(ALL)
        await write(archive, [flow(1)])
        assert await kept(archive) == [1]


@pytest.mark.usefixtures("disk")
async def test_flow_archive_is_capped_by_disk_smaller_than_size_limit(data: Path) -> None:
    async with opened(data) as archive:
        for first in range(0, 14_000, 500):
            await write(archive, bulky(range(first, first + 500)))
        assert (await kept(archive))[-300:] == [*range(13_700, 14_000)]
        assert archive.counters.dropped == 0 < archive.counters.removed


async def test_flow_archive_on_hung_disk_does_not_block_event_loop(data: Path, disk: Disk) -> None:
    async with opened(data) as archive:
        await write(archive, [flow(0)])
        with disk.hanging():
            writing = asyncio.create_task(write(archive, [flow(1)]))
            await asyncio.sleep(0.1)
            archive.offer(batch(flow(number, policy="x" * 30_000) for number in range(2, 1000)))
            assert not writing.done()
        await writing
        await archive.flush()
        assert len(await kept(archive)) == 1000 - archive.counters.dropped < 500


@pytest.mark.parametrize(("torn_bytes", "left"), [(0, [1, 2]), (100, [1])])
async def test_flow_archive_crash_loses_only_incomplete_writes(data: Path, torn_bytes: int, left: list[int]) -> None:
    async with opened(data) as archive:
        await write(archive, [flow(1)])
        await write(archive, [flow(2)])
        archive.offer(batch([flow(3)]))
        crashed = shutil.copytree(data, data.with_name("crashed"))
    log = crashed / f"{FILE}-wal"
    os.truncate(log, log.stat().st_size - torn_bytes)
    async with opened(crashed) as archive:
        await write(archive, [flow(4)])
        assert await kept(archive) == [*left, 4]
    async with opened(data) as archive:
        assert await kept(archive) == [1, 2, 3], "an orderly end loses nothing"


@pytest.mark.parametrize("is_whole_directory", [True, False])
async def test_deleted_flow_archive_is_recreated_and_reports_new_start_time(
    data: Path, is_whole_directory: bool
) -> None:
    async with opened(data, clock=(clock := Clock())) as archive:
        clock.now_ns = flow(2).time_ns
        await write(archive, [flow(1)])
        shutil.rmtree(data) if is_whole_directory else (data / FILE).unlink()
        archive.offer(batch([flow(3)]))
        page = await archive.query_flows(ALL)
        assert (page.flows, page.since_ns, archive.database.counters.resets) == ((flow(3),), flow(2).time_ns, 1)
    assert (data / FILE).stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("intact_bytes", [0, 4096])
async def test_corrupt_flow_archive_file_is_renamed_and_replaced(data: Path, intact_bytes: int) -> None:
    async with opened(data) as archive:
        await write(archive, [flow(1)])
    whole = (data / FILE).read_bytes()
    (data / FILE).write_bytes(whole[:intact_bytes].ljust(len(whole), b"?"))
    async with opened(data) as archive:
        await archive.flush()
        await write(archive, [flow(2)])
        assert await kept(archive) == [2]
    assert (data / f"{FILE}.damaged").exists()


async def test_flow_archive_files_are_locked_against_second_replica(data: Path) -> None:
    async with opened(data) as second:
        async with opened(data) as first:
            await write(first, [flow(1)])
            with pytest.raises(Unavailable, match="locked"):
                await second.query_flows(ALL)
        assert await kept(second) == [1]
