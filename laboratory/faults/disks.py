"""Disks of their own for parts of a local cluster: small ones, that can be made to hang and to be
full. They go with their cluster.
"""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from errno import ENOSPC
from pathlib import Path
from typing import Final

from cilia.errors import Failure

MEBIBYTE: Final = 1 << 20
BLOCK_BYTES: Final = 1024


class DiskFailed(Failure):
    """A program that makes disks refused something."""

    def __init__(self, command: str, reason: str) -> None:
        super().__init__(f"{command}: {reason.strip()}")


class Disk:
    """Disk that a directory is on, all of it below the directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    @classmethod
    def attach(cls, directory: Path, *, mebibytes: int) -> "Disk":
        """Move a directory, which nobody has open, to a new disk.

        Raises:
            DiskFailed: Root is missing, or loop devices.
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
        """Have whoever writes wait until the end of the block; who only reads is answered."""
        _run("fsfreeze", "--freeze", str(self._directory))
        try:
            yield
        finally:
            _run("fsfreeze", "--unfreeze", str(self._directory))

    @contextmanager
    def full(self) -> Iterator[None]:
        """Leave no room on it for the block."""
        filler = self._directory / "filler"
        try:
            _fill(filler)
            yield
        finally:
            filler.unlink(missing_ok=True)


def _fill(filler: Path) -> None:
    """Write until nothing more finds room, also after the last blocks have found their places."""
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
