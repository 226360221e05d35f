"""Wraps system calls that Python and older C libraries lack, such as pidfd_getfd.

The numbered calls have the same numbers on x86-64 and arm64.
"""

import ctypes
import errno
import os
import socket
from typing import Final

_FSOPEN, _FSCONFIG, _FSMOUNT, _PIDFD_GETFD = 430, 431, 432, 438
_CLOEXEC: Final = 1
_FSCONFIG_CMD_CREATE: Final = 6
_libc = ctypes.CDLL(None, use_errno=True)


def copy_descriptor(pidfd: int, descriptor: int) -> int | None:
    """Duplicate a descriptor of another process, if it is open. Needs CAP_SYS_PTRACE."""
    try:
        return _syscall(_PIDFD_GETFD, pidfd, descriptor, 0)
    except OSError as error:
        if error.errno != errno.EBADF:
            raise
        return None


def copy_socket(pidfd: int, descriptor: int) -> socket.socket | None:
    """Like :func:`copy_descriptor`, but return None also if the descriptor is not a socket."""
    if (copy := copy_descriptor(pidfd, descriptor)) is None:
        return None
    try:
        return socket.socket(fileno=copy)
    except OSError:
        os.close(copy)
        return None


def reset_connection(descriptor: int) -> None:
    """Send a TCP RST and discard the socket's queues, even if another process has it open."""
    unspecified = bytes(16)  # AF_UNSPEC, which Python's connect() does not accept
    if _libc.connect(descriptor, unspecified, len(unspecified)):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def open_private_proc() -> int:
    """Return the root of a new procfs that is attached nowhere. Needs CAP_SYS_ADMIN."""
    context = _syscall(_FSOPEN, b"proc", _CLOEXEC)
    try:
        _syscall(_FSCONFIG, context, _FSCONFIG_CMD_CREATE, 0, 0, 0)
        return _syscall(_FSMOUNT, context, _CLOEXEC, 0)
    finally:
        os.close(context)


def _syscall(*arguments: int | bytes) -> int:
    result: int = _libc.syscall(*(ctypes.c_long(each) if isinstance(each, int) else each for each in arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
