"""Drops privileges and executes Envoy. It runs as a script, with the standard library only.

It first waits for a byte on stdin, so that no Envoy runs before ``cilia-proxy`` has saved its PID.
"""

import ctypes
import os
import resource
import sys
from typing import Final

ENVOY_USER: Final = 65530
"""User and group ID. Debian and systemd assign it to no account."""
_CAP_NET_RAW: Final = 13  # allows transparent sockets and socket marks
_CAPABILITY_VERSION_3: Final = 0x20080522
_PR_SET_KEEPCAPS, _PR_SET_NO_NEW_PRIVS, _PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE = 8, 38, 47, 2
_libc = ctypes.CDLL(None, use_errno=True)


def launch(command: list[str]) -> None:
    """Replace this process with ``command``, as ENVOY_USER with CAP_NET_RAW only."""
    program = os.open(command[0], os.O_PATH)
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    _prctl(_PR_SET_KEEPCAPS, 1)
    os.setgroups([])
    os.setgid(ENVOY_USER)
    os.setuid(ENVOY_USER)
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    _check(_libc.capset(header, (ctypes.c_uint32 * 6)(*[1 << _CAP_NET_RAW] * 3)))
    _prctl(_PR_CAP_AMBIENT, _PR_CAP_AMBIENT_RAISE, _CAP_NET_RAW)
    _prctl(_PR_SET_NO_NEW_PRIVS, 1)
    if os.access(command[0], os.X_OK):
        os.execv(command[0], command)
    os.set_inheritable(program, True)  # the program may be in a directory that only root can enter
    os.execve(program, command, os.environ)


def _prctl(option: int, first: int, second: int = 0) -> None:
    _check(_libc.prctl(option, *map(ctypes.c_ulong, (first, second, 0, 0))))


def _check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


if __name__ == "__main__" and os.read(0, 1):
    try:
        launch(sys.argv[1:])
    except OSError as error:
        sys.exit(f"cilia-proxy: failed to run {sys.argv[1]} as user {ENVOY_USER}: {error.strerror}")
