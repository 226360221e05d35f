"""Moves a directory onto a small loop device, so that a test can freeze or fill its file system.

The disk is removed together with the local cluster.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from errno import ENOSPC
from pathlib import Path
from typing import Final

from cilia.runtime.errors import Failure

MEBIBYTE: Final = 1 << 20
BLOCK_BYTES: Final = 1024


class DiskFailed(Failure):
    """A command such as mkfs, mount or fsfreeze failed."""

    def __init__(self, command: str, reason: str) -> None:
        super().__init__(f"{command}: {reason.strip()}")


class Disk:
    """A file system that is mounted on a directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    @classmethod
    def attach(cls, directory: Path, *, mebibytes: int) -> "Disk":
        """Move a directory to a new disk. No process may have the directory open.

        Raises:
            DiskFailed: The caller is not root, or the machine has no loop devices.
        """
        image, former = (directory.with_name(f"{directory.name}.{suffix}") for suffix in ("image", "former"))
        with image.open("wb") as file:
            file.truncate(mebibytes * MEBIBYTE)
        _run("mkfs.ext4", "-q", "-m", "0", str(image))
        directory.rename(former)
        directory.mkdir()
        _run("mount", "-o", "loop", str(image), str(directory))
        image.unlink()  # the device keeps it
        shutil.copytree(former, directory, dirs_exist_ok=True)
        shutil.rmtree(former)
        return cls(directory)

    @contextmanager
    def hanging(self) -> Iterator[None]:
        """Freeze the file system during the block: writes hang, and reads succeed."""
        _run("fsfreeze", "--freeze", str(self._directory))
        try:
            yield
        finally:
            _run("fsfreeze", "--unfreeze", str(self._directory))

    @contextmanager
    def full(self) -> Iterator[None]:
        """Keep the disk full during the block."""
        filler = self._directory / "filler"
        try:
            _fill(filler)
            yield
        finally:
            filler.unlink(missing_ok=True)


def _fill(filler: Path) -> None:
    """Write until the disk is full. Repeat after fsync, which can release reserved blocks."""
    with filler.open("wb", buffering=0) as file:
        for size in (MEBIBYTE, BLOCK_BYTES, BLOCK_BYTES):
            try:
                while True:
                    file.write(bytes(size))
            except OSError as error:
                if error.errno != ENOSPC:
                    raise
            os.fsync(file.fileno())


def _run(*command: str) -> None:
    run = subprocess.run(command, check=False, capture_output=True, text=True)
    if run.returncode:
        raise DiskFailed(" ".join(command), run.stderr)
