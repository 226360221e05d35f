"""Tests the helpers that simulate full and hanging disks, and their cleanup."""

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from cilia.cli.localcluster.mounts import unmount_below
from laboratory.faults.disks import Disk


@pytest.fixture
def data(tmp_path: Path) -> Iterator[Path]:
    directory = tmp_path / "data"
    directory.mkdir()
    (directory / "record").write_text("kept")
    try:
        yield directory
    finally:
        unmount_below(tmp_path)


def test_simulated_disk_keeps_files_and_rejects_writes_when_full(data: Path) -> None:
    disk = Disk.attach(data, mebibytes=8)
    assert (data / "record").read_text() == "kept"
    with disk.full():
        (data / "empty").touch()
        with pytest.raises(OSError, match="No space left"):
            (data / "more").write_bytes(bytes(10_000))
    (data / "more").write_bytes(bytes(10_000))


def test_simulated_hung_disk_blocks_writes_but_not_reads(data: Path) -> None:
    disk = Disk.attach(data, mebibytes=8)
    writing = threading.Thread(target=(data / "more").write_text, args=("late",))
    with disk.hanging():
        writing.start()
        assert (data / "record").read_text() == "kept"
        writing.join(0.2)
        assert writing.is_alive()
    writing.join()
    assert (data / "more").read_text() == "late"


def test_simulated_hung_disk_is_cleaned_up(data: Path) -> None:
    Disk.attach(data, mebibytes=8).hanging().__enter__()
    unmount_below(data.parent)
    assert list(data.iterdir()) == []
