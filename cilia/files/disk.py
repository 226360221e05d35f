"""Writes small files atomically and durably, on a disk that may be full, slow or damaged."""

import logging
import os
from collections.abc import Iterable
from pathlib import Path

log = logging.getLogger(__name__)


def replace_file(path: Path, data: bytes) -> None:
    """Write a file in place of the one before; a crash of the process leaves one of the two.

    On a full disk one that exists is written over where it is, which takes no room.

    Raises:
        OSError: Nothing was written, or, of a file that had to grow, a part.
    """
    fresh = path.with_name(path.name + ".new")
    try:
        fresh.write_bytes(data)
        fresh.replace(path)
    except OSError:
        fresh.unlink(missing_ok=True)
        if not path.exists():
            raise
        with path.open("r+b", buffering=0) as file:
            if file.write(data) < len(data):
                raise
            file.truncate()


def sync_files(paths: Iterable[Path]) -> None:
    """Have files and their names on the disk, so that they outlive the machine's crash. Blocks.

    Raises:
        OSError: The disk doesn't take them.
    """
    present = [path for path in paths if path.exists()]
    for path in (*present, *{path.parent for path in present}):
        opened = os.open(path, os.O_RDONLY)
        try:
            os.fsync(opened)
        finally:
            os.close(opened)


def set_aside(path: Path, error: Exception) -> None:
    """Move a damaged file out of the way, beside its place, for whoever wants to look at it."""
    aside = path.with_name(path.name + ".damaged")
    log.error("%s is damaged, moving it to %s: %s", path, aside.name, error)
    try:
        path.replace(aside)
    except OSError as failure:
        log.warning("failed to move the damaged file %s: %s", path, failure)
