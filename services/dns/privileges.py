"""Drops the privileges of a ``cilia-dns`` worker process before it reads from the network."""

import ctypes
import os
import signal
from enum import IntFlag
from typing import Final

_PR_SET_PDEATHSIG, _PR_SET_NO_NEW_PRIVS = 1, 38
_CAPABILITY_VERSION_3: Final = 0x20080522
_libc = ctypes.CDLL(None, use_errno=True)


class Capability(IntFlag):
    """Capabilities that a worker may keep (linux/capability.h)."""

    NET_BIND_SERVICE = 1 << 10
    NET_RAW = 1 << 13
    BPF = 1 << 39


def drop_capabilities(kept: Capability) -> None:
    """Drop all capabilities except ``kept``, also for programs that this process might execute."""
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    words = (ctypes.c_uint32 * 6)()  # the lower halves of three sets, then their upper halves
    _check(_libc.capget(header, words))
    for index in range(len(words)):
        words[index] &= int(kept) >> 32 * (index // 3)
    _check(_libc.capset(header, words))
    _prctl(_PR_SET_NO_NEW_PRIVS, 1)


def end_with_parent(parent: int) -> None:
    """Have the kernel kill this process when its parent ends, which frees the sockets' ports."""
    _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != parent:
        signal.raise_signal(signal.SIGKILL)


def _prctl(option: int, value: int) -> None:
    _check(_libc.prctl(option, *map(ctypes.c_ulong, (value, 0, 0, 0))))


def _check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
