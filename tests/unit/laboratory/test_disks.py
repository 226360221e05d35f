"""Tests the helpers that simulate full and hanging disks, and their cleanup."""

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from cilia.localcluster.mounts import detach_below
from laboratory.faults.disks import Disk


@pytest.fixture
def data(tmp_path: Path) -> Iterator[Path]:
    directory = tmp_path / "data"
    directory.mkdir()
    (directory / "record").write_text("kept")
    try:
        yield directory
    finally:
        detach_below(tmp_path)


def test_what_was_there_is_on_the_new_disk_and_a_full_one_takes_nothing(data: Path) -> None:
    disk = Disk.attach(data, mebibytes=8)
    assert (data / "record").read_text() == "kept"
    with disk.full():
        (data / "empty").touch()
        with pytest.raises(OSError, match="No space left"):
            (data / "more").write_bytes(bytes(10_000))
    (data / "more").write_bytes(bytes(10_000))


def test_who_writes_to_a_hanging_disk_waits_and_who_reads_does_not(data: Path) -> None:
    disk = Disk.attach(data, mebibytes=8)
    writing = threading.Thread(target=(data / "more").write_text, args=("late",))
    with disk.hanging():
        writing.start()
        assert (data / "record").read_text() == "kept"
        writing.join(0.2)
        assert writing.is_alive()
    writing.join()
    assert (data / "more").read_text() == "late"


def test_a_disk_that_hangs_is_removed_all_the_same(data: Path) -> None:
    Disk.attach(data, mebibytes=8).hanging().__enter__()
    detach_below(data.parent)
    assert list(data.iterdir()) == []
