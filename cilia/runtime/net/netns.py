"""Creates network namespaces, and moves a thread into one, permanently or to open a socket.

The current namespace is per thread, so code must not await while it is temporarily inside one. A
socket stays in the namespace in which it was opened.
"""

import ctypes
import os
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from fcntl import ioctl
from pathlib import Path
from typing import Final

from cilia.runtime.errors import Failure

DIRECTORY: Final = Path("/run/netns")
BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_CLONE_NEWNET: Final = 0x4000_0000
_NS_GET_NSTYPE: Final = 0xB703  # linux/nsfs.h
_SO_NETNS_COOKIE: Final = 71  # asm-generic/socket.h, Linux 5.14
_OWN_NETNS: Final = "/proc/thread-self/ns/net"
_libc = ctypes.CDLL(None, use_errno=True)


class NoNetworkNamespace(Failure):
    """The path is not a network namespace, or the namespace cannot be entered."""

    def __init__(self, path: str, reason: str) -> None:
        super().__init__(f"network namespace {path}: {reason}")
        self.path = path
        self.reason = reason


@contextmanager
def open_netns(path: str | Path) -> Iterator[int]:
    """Yield a file descriptor of a network namespace.

    Raises:
        NoNetworkNamespace: ``path`` is not a network namespace.
    """
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except OSError as error:
        raise NoNetworkNamespace(str(path), error.strerror or str(error)) from error
    try:
        _check_is_netns(fd, str(path))
        yield fd
    finally:
        os.close(fd)


def netns_cookie(path: str | Path) -> int:
    """Return a network namespace's cookie. Unlike its inode number, it is unique until a reboot.

    Raises:
        NoNetworkNamespace: ``path`` is not a network namespace, or the process is not root.
    """
    with inside(path):
        return own_netns_cookie()


def own_netns_cookie() -> int:
    """Return the cookie of the calling thread's network namespace."""
    with socket.socket(socket.AF_UNIX) as probe:
        return int.from_bytes(probe.getsockopt(socket.SOL_SOCKET, _SO_NETNS_COOKIE, 8), sys.byteorder)


def boot_id() -> str:
    """Return the kernel's boot ID. Namespace cookies are unique only within one boot."""
    return BOOT_ID.read_text().strip()


def enter(path: str | Path) -> None:
    """Move the calling thread, and the threads that it starts, into a network namespace.

    Raises:
        NoNetworkNamespace: ``path`` is not a network namespace, or the process is not root.
    """
    with open_netns(path) as fd:
        _setns(fd, str(path))


def new_netns() -> int:
    """Create a network namespace, and return a file descriptor that the caller owns.

    The namespace and its devices exist until the descriptor is closed or the process exits.

    Raises:
        OSError: The process is not root, or the kernel is out of memory.
    """
    with open_netns(_OWN_NETNS) as home:
        if _libc.unshare(_CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
        try:
            return os.open(_OWN_NETNS, os.O_RDONLY | os.O_CLOEXEC)
        finally:
            _setns(home, "home")


@contextmanager
def inside(path: str | Path) -> Iterator[None]:
    """Move the calling thread into a network namespace for the block, which must not await.

    Raises:
        NoNetworkNamespace: ``path`` is not a network namespace, or the process is not root.
    """
    with open_netns(_OWN_NETNS) as home:
        enter(path)
        try:
            yield
        finally:
            _setns(home, "home")


def _check_is_netns(fd: int, path: str) -> None:
    try:
        kind = ioctl(fd, _NS_GET_NSTYPE)
    except OSError as error:
        raise NoNetworkNamespace(path, "the file is not a namespace") from error
    if kind != _CLONE_NEWNET:
        raise NoNetworkNamespace(path, "the file refers to a namespace of another kind, not a network namespace")


def _setns(fd: int, path: str) -> None:
    if _libc.setns(fd, _CLONE_NEWNET):
        raise NoNetworkNamespace(path, os.strerror(ctypes.get_errno()))
