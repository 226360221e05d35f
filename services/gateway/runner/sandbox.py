"""Gives the calling process the network and mount namespaces in which a replica runs."""

import ctypes
import os
import resource
import signal
import stat
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Final

PRIVATE_DIRECTORY: Final = Path("/dev/shm")
"""A tmpfs that only one replica sees, so that its keys reach no disk."""
_CLONE_NEWNS, _CLONE_NEWNET = 0x2_0000, 0x4000_0000
_MS_NOSUID_NODEV, _MS_BIND, _MS_REC, _MS_SLAVE = 0x6, 0x1000, 0x4000, 0x8_0000
_PR_SET_PDEATHSIG, _PR_SET_NO_NEW_PRIVS = 1, 38
_libc = ctypes.CDLL(None, use_errno=True)


def enter_sandbox(user: int, envoy: str) -> None:
    """Enter new namespaces, in which ``user`` can run Cilia and Envoy, and bind any port."""
    _check(_libc.unshare(_CLONE_NEWNS | _CLONE_NEWNET), "unshare")
    _mount("none", Path("/"), _MS_REC | _MS_SLAVE)
    Path("/proc/sys/net/ipv4/ip_unprivileged_port_start").write_text("0")
    _expose(map(Path, (sys.base_prefix, sys.prefix, *sys.path, str(Path(__file__).parents[3]), envoy)))
    _mount("tmpfs", PRIVATE_DIRECTORY, _MS_NOSUID_NODEV, f"mode=700,uid={user},gid={user},size=512m")
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    _prctl(_PR_SET_NO_NEW_PRIVS, 1)


def die_with_parent() -> None:
    """Have the calling process killed when its parent exits. A later change of user undoes it."""
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def _expose(paths: Iterable[Path]) -> None:
    """Replace each closed directory above the paths, such as /root, by one with only them."""
    wanted = sorted({form for path in paths if path.exists() for form in (path.absolute(), path.resolve())})
    umask = os.umask(0o022)
    for path, source in [(path, os.open(path, os.O_PATH)) for path in wanted]:
        for parent in reversed(path.parents):
            if parent.exists() and not parent.stat().st_mode & stat.S_IXOTH:
                _mount("tmpfs", parent, _MS_NOSUID_NODEV, "mode=755")
        if not os.path.lexists(path):
            path.parent.mkdir(parents=True, exist_ok=True)
            if stat.S_ISDIR(os.fstat(source).st_mode):
                path.mkdir()
            else:
                path.touch()
            _mount(f"/proc/self/fd/{source}", path, _MS_BIND | _MS_REC)
        os.close(source)
    os.umask(umask)


def _mount(source: str, target: Path, flags: int, options: str = "") -> None:
    result = _libc.mount(source.encode(), bytes(target), b"tmpfs", ctypes.c_ulong(flags), options.encode())
    _check(result, f"mount {target}")


def _prctl(option: int, value: int) -> None:
    _check(_libc.prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0))), "prctl")


def _check(result: int, call: str) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), call)
