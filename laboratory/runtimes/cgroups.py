"""Removes the empty cgroups that container runtimes leave behind."""

from contextlib import suppress
from pathlib import Path
from typing import Final

CGROUPS: Final = Path("/sys/fs/cgroup")


def remove_empty(name: str) -> None:
    """Remove the named cgroup and its children from each hierarchy, except those in use."""
    for top in (*CGROUPS.glob(name), *CGROUPS.glob(f"*/{name}")):
        below = [path for path in top.rglob("*") if path.is_dir()]
        for path in (*sorted(below, reverse=True), top):
            with suppress(OSError):  # in use, or gone
                path.rmdir()
