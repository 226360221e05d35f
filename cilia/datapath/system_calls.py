"""Wraps system calls that Python and older C libraries lack: pidfd_getfd and the new mount API.

These calls have the same numbers on x86-64 and arm64.
"""

import ctypes
import errno
import os
from typing import Final

_FSOPEN, _FSCONFIG, _FSMOUNT, _PIDFD_GETFD = 430, 431, 432, 438
_CLOEXEC: Final = 1
_FSCONFIG_CMD_CREATE: Final = 6
_libc = ctypes.CDLL(None, use_errno=True)


def copy_descriptor(pidfd: int, descriptor: int) -> int | None:
    """Duplicate a descriptor of another process, if it is open. Needs CAP_SYS_PTRACE."""
    try:
        return _call(_PIDFD_GETFD, pidfd, descriptor, 0)
    except OSError as error:
        if error.errno != errno.EBADF:
            raise
        return None


def open_private_proc() -> int:
    """Return the root of a new procfs that is attached nowhere. Needs CAP_SYS_ADMIN."""
    context = _call(_FSOPEN, b"proc", _CLOEXEC)
    try:
        _call(_FSCONFIG, context, _FSCONFIG_CMD_CREATE, 0, 0, 0)
        return _call(_FSMOUNT, context, _CLOEXEC, 0)
    finally:
        os.close(context)


def _call(*arguments: int | bytes) -> int:
    result: int = _libc.syscall(*(ctypes.c_long(each) if isinstance(each, int) else each for each in arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result
