"""Tests the flow export's file under rotation, outside changes and a full disk."""

import errno
import gzip
import os
import shutil
from collections import deque
from pathlib import Path

import pytest

from services.agent.features.hubble.export.files import RotatingFile


def lines(*numbers: int) -> deque[bytes]:
    return deque(b"%04d\n" % each for each in numbers)


def rotating(path: Path, max_backups: int = 2, *, compresses: bool = False) -> RotatingFile:
    return RotatingFile(path, max_bytes=22, max_backups=max_backups, compresses=compresses)


@pytest.mark.parametrize(("backups", "compresses", "first"), [(2, False, 20), (2, True, 20), (0, False, 0)])
def test_flow_export_file_rotation_keeps_the_latest_lines_across_restarts(
    tmp_path: Path, backups: int, compresses: bool, first: int
) -> None:
    (foreign := tmp_path / "a-2020.log").touch()
    (tmp_path / "a-2999-01-01T00-00-00.000.log").touch()  # the clock was set back
    for start in (0, 15):
        rotating(tmp_path / "a.log", backups, compresses=compresses).append(lines(*range(start, start + 15)))
    foreign.unlink()
    *old, current = (each.read_bytes() for each in sorted(tmp_path.iterdir()))
    parts = [*(map(gzip.decompress, old) if compresses else old), current]
    assert b"".join(parts) == b"".join(lines(*range(first, 30)))
    assert max(map(len, parts)) == 20


@pytest.mark.parametrize(
    "change",
    [lambda path: path.rename(f"{path}.1"), lambda path: os.truncate(path, 0), lambda path: shutil.rmtree(path.parent)],
    ids=["renamed", "truncated", "directory deleted"],
)
def test_flow_export_starts_new_file_after_external_change(tmp_path: Path, change) -> None:
    file = rotating(path := tmp_path / "logs/a.log")
    file.append(lines(1))
    change(path)
    file.append(lines(2))
    assert (path.read_text(), path.stat().st_mode & 0o777) == ("0002\n", 0o640)


@pytest.mark.parametrize(
    ("then", "expected"), [("freed", "0001 0002 0004"), ("deleted", "0002 0004"), ("restarted", "0001 00 0004")]
)
def test_partly_written_flow_export_line_does_not_damage_the_next(tmp_path: Path, then: str, expected: str) -> None:
    file, write = rotating(path := tmp_path / "a.log"), os.write

    def write_to_small_disk(descriptor: int, data: bytes) -> int:
        if path.stat().st_size:
            raise OSError(errno.ENOSPC, "full")
        return write(descriptor, data[:7])

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "write", write_to_small_disk)
        for batch in (lines(1, 2, 3), lines(3)):
            with pytest.raises(OSError, match="full"):
                file.append(batch)
            assert batch == lines(3)
    if then == "deleted":
        path.unlink()
    (rotating(path) if then == "restarted" else file).append(lines(4))
    assert path.read_text().splitlines() == expected.split()


@pytest.mark.parametrize("create", [os.mkfifo, os.mkdir, lambda path: path.symlink_to("other")])
def test_flow_export_writes_only_to_regular_files(tmp_path: Path, create) -> None:
    create(tmp_path / "a.log")
    with pytest.raises(OSError, match=r"regular file|directory|symbolic link"):
        rotating(tmp_path / "a.log").append(lines(1))
    assert os.listdir(tmp_path) == ["a.log"]
