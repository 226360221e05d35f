"""Creates cgroups for nodes, and removes the empty ones that container runtimes leave behind."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from cilia.runtime.errors import Failure
from services.agent.base.datapath.loader.socket_hooks import top_cgroup

CGROUPS: Final = Path("/sys/fs/cgroup")


def remove_empty(name: str) -> None:
    """Remove the named cgroup and its children from each hierarchy, except those in use."""
    for top in (*CGROUPS.glob(name), *CGROUPS.glob(f"*/{name}")):
        below = [path for path in top.rglob("*") if path.is_dir()]
        for path in (*sorted(below, reverse=True), top):
            with suppress(OSError):  # in use, or gone
                path.rmdir()


@contextmanager
def new_cgroup(name: str) -> Iterator[Path]:
    """Create a cgroup (v2) for the block. Its removal also detaches its BPF programs."""
    cgroup = _find_top() / name
    cgroup.mkdir()
    try:
        yield cgroup
    finally:
        cgroup.rmdir()


@contextmanager
def joined(cgroup: Path) -> Iterator[None]:
    """Move this process into a cgroup (v2) for the block. New sockets and children belong to it."""
    (own,) = (line for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::"))
    former = _find_top() / own.removeprefix("0::/")
    (cgroup / "cgroup.procs").write_text("0")
    try:
        yield
    finally:
        (former / "cgroup.procs").write_text("0")


def _find_top() -> Path:
    if (top := top_cgroup()) is None:
        raise Failure("cgroup v2 is not mounted; mount it with: mount -t cgroup2 none DIRECTORY")
    return top
