"""Tests the agent's endpoint files with corrupt data, and on a full or read-only disk."""

import asyncio
import subprocess
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from cilia.contracts.ids import EndpointId
from services.agent.base.errors import RecordWriteFailed
from services.agent.core.endpoint import records as module
from services.agent.core.endpoint.records import PodRecords
from tests.unit.agent.core.endpoint.test_store import pod
from tests.unit.agent.loops import running, until


def test_pod_state_round_trips_through_state_file(tmp_path: Path) -> None:
    files = PodRecords(tmp_path)
    files.save(pod(7))
    files.save(msgspec.structs.replace(pod(7), ifindex=12))
    assert PodRecords(tmp_path).load() == [msgspec.structs.replace(pod(7), ifindex=12)]
    files.remove(EndpointId(7))
    assert files.load() == []


def test_interrupted_save_keeps_previous_pod_state_file(tmp_path: Path) -> None:
    files = PodRecords(tmp_path)
    files.save(pod(7))
    for name in ("7.copy.new", "8.copy.new"):
        (tmp_path / name).write_text("{half")
    assert files.load() == [pod(7)]
    assert {path.name for path in tmp_path.iterdir()} == {"7.json", "7.copy"}


def test_pod_state_file_of_older_version_is_readable(tmp_path: Path) -> None:
    files = PodRecords(tmp_path)
    files.save(pod(7))
    old = {name: value for name, value in msgspec.to_builtins(pod(7)).items() if "ipv6" not in name}
    (tmp_path / "7.json").write_bytes(msgspec.json.encode(old))
    assert files.load() == [pod(7)]


@pytest.mark.parametrize("damage", [b"", b"{half", b"null", b"\x00\x00", msgspec.json.encode(pod(8))])
def test_pod_with_corrupt_state_file_loads_from_backup_copy(tmp_path: Path, damage: bytes) -> None:
    for each in (pod(7), pod(9, "db")):
        PodRecords(tmp_path).save(each)
    (tmp_path / "7.json").write_bytes(damage)
    found = PodRecords(tmp_path)
    assert found.load() == [pod(7), pod(9, "db")]
    assert (found.counters.damaged, found.lost) == (1, set())
    assert (tmp_path / "7.json.damaged").read_bytes() == damage


def test_unrecoverable_pod_state_file_is_reported_and_others_load(tmp_path: Path) -> None:
    for each in (pod(7), pod(9, "db")):
        PodRecords(tmp_path).save(each)
    for name in ("7.json", "7.copy"):
        (tmp_path / name).write_bytes(b"")
    found = PodRecords(tmp_path)
    assert (found.load(), found.lost, found.counters.damaged) == ([pod(9, "db")], {7}, 2)
    assert PodRecords(tmp_path).load() == [pod(9, "db")]


async def test_corrupt_pod_state_file_is_rewritten(tmp_path: Path) -> None:
    PodRecords(tmp_path).save(pod(7))
    (tmp_path / "7.json").write_bytes(b"")
    found = PodRecords(tmp_path)
    found.load()
    async with running(found.run):
        await until((tmp_path / "7.json").exists)
    assert (found.pending, found.last_error) == (0, "")
    (tmp_path / "7.copy").unlink()
    assert PodRecords(tmp_path).load() == [pod(7)]


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system with room for a few records."""
    disk = tmp_path / "disk"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64k", "cilia-test", disk], check=True)
    try:
        yield disk
    finally:
        subprocess.run(["umount", "-l", disk], check=True)


def fill(disk: Path) -> Path:
    """Leave no room; return the file that takes it."""
    with (disk / "ballast").open("wb", buffering=0) as file:
        try:
            while file.write(bytes(4096)):
                pass
        except OSError:
            return disk / "ballast"
    raise AssertionError


async def test_full_disk_rejects_new_pods_but_allows_update_and_delete(
    small_disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "RETRY_SECONDS", 0.01)
    records = PodRecords(small_disk / "endpoints")
    records.save(pod(7))
    records.save(pod(9, "db"))
    ballast = fill(small_disk)
    with pytest.raises(RecordWriteFailed, match="No space left"):
        records.save(pod(8, "new"))
    changed = msgspec.structs.replace(pod(7), disconnecting=True)
    records.save(changed)
    assert PodRecords(small_disk / "endpoints").load() == [changed, pod(9, "db")]
    records.remove(EndpointId(9))
    assert PodRecords(small_disk / "endpoints").load() == [changed]
    ballast = fill(small_disk)
    async with running(records.run):
        await asyncio.sleep(0.05)
        assert "no new pods" in records.last_error
        ballast.unlink()
        await until(lambda: not records.last_error)
    records.save(pod(8, "new"))
    assert PodRecords(small_disk / "endpoints").load() == [changed, pod(8, "new")]


def test_partly_written_pod_state_file_is_removed_on_full_disk(small_disk: Path) -> None:
    records = PodRecords(small_disk)
    ballast = fill(small_disk)
    with ballast.open("r+b") as file:
        file.truncate(ballast.stat().st_size - 4096)  # one of the two files of a record fits
    with pytest.raises(RecordWriteFailed):
        records.save(pod(7))
    assert PodRecords(small_disk).load() == []
    assert [path.name for path in small_disk.iterdir()] == ["ballast"]


async def test_pending_pod_state_files_are_written_when_disk_recovers(
    small_disk: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "RETRY_SECONDS", 0.01)
    records = PodRecords(small_disk)
    records.save(pod(7))
    records.save(pod(9, "db"))
    subprocess.run(["mount", "-o", "remount,ro", small_disk], check=True)
    changed = msgspec.structs.replace(pod(7), ifindex=12)
    records.save(changed)
    records.remove(EndpointId(9))
    assert records.pending == 2
    async with running(records.run):
        await asyncio.sleep(0.05)
        assert records.pending == 2
        subprocess.run(["mount", "-o", "remount,rw", small_disk], check=True)
        await until(lambda: not records.pending and not records.last_error)
    assert PodRecords(small_disk).load() == [changed]
