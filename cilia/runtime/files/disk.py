"""Writes small files atomically and durably, on a disk that may be full, slow or damaged."""

import logging
import os
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TypeVar

log = logging.getLogger(__name__)
T = TypeVar("T")


def replace_file(path: Path, data: bytes, *, is_private: bool = False) -> None:
    """Replace a file atomically, so that a process crash leaves the old or the new content.

    If that fails, as on a full disk, an existing file is overwritten in place. This is not atomic,
    but needs no free space unless the file grows.

    Args:
        is_private: Only the owner may read the file.

    Raises:
        OSError: The write failed. A file that had to grow may be partly written.
    """
    fresh = path.with_name(path.name + ".new")
    try:
        if is_private:
            fresh.touch(0o600)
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
    """Flush files and their directories to disk, so that they survive a machine crash. Blocks.

    Raises:
        OSError: A file or directory could not be synced.
    """
    present = [path for path in paths if path.exists()]
    for path in (*present, *{path.parent for path in present}):
        opened = os.open(path, os.O_RDONLY)
        try:
            os.fsync(opened)
        finally:
            os.close(opened)


def read_or_set_aside(path: Path, decode: Callable[[bytes], T]) -> T | None:
    """Return a decoded file; None if it is missing, unreadable, or ``decode`` raises ValueError."""
    try:
        return decode(path.read_bytes())
    except FileNotFoundError:
        return None
    except (OSError, ValueError) as error:
        rename_damaged(path, error)
        return None


def rename_damaged(path: Path, error: Exception) -> None:
    """Rename a damaged file to ``<name>.damaged``, so that it can be inspected later."""
    aside = path.with_name(path.name + ".damaged")
    log.error("%s is damaged, moving it to %s: %s", path, aside.name, error)
    try:
        path.replace(aside)
    except OSError as failure:
        log.warning("failed to move the damaged file %s: %s", path, failure)
