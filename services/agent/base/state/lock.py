"""Gives one agent exclusive use of the node's state directory and pinned maps.

Two agents would remove each other's pods as leftovers. The kernel releases the lock when the
process exits for any reason. A suspended process keeps the lock, so it can resume safely.
"""

import fcntl
import os
import re
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.features import ensure_bpffs
from services.agent.base.config import Config
from services.agent.base.errors import AgentAlreadyRunning, CannotStart
from services.agent.base.state.owner import claim_state
from services.agent.base.state.pin_format import check_pin_format, record_pin_format

_LOCKS: Final = Path("/proc/locks")
_LOCK: Final = re.compile(r"FLOCK +\S+ +WRITE (\d+) ([0-9a-f]+):([0-9a-f]+):(\d+) ")


@contextmanager
def lock_node(config: Config) -> Iterator[None]:
    """Lock both the state directory and the pin directory, because another agent may share either.

    Raises:
        AgentAlreadyRunning: Another agent holds one of the locks, or listens on the API socket.
        ForeignState: The records belong to another node; nothing is changed.
        UnsupportedFormat: A newer release wrote one of the directories; nothing is changed.
        CannotStart: A directory cannot be created, opened or written.
    """
    with ExitStack() as locked:
        try:
            ensure_bpffs()
            for directory in (config.state_directory, config.pin_directory):
                locked.callback(os.close, _lock(Path(directory)))
        except (DatapathError, OSError) as error:
            raise CannotStart(str(error)) from error
        if _has_listener(config.socket):
            raise AgentAlreadyRunning(config.socket, 0)
        check_pin_format(Path(config.pin_directory))
        claim_state(config)
        try:
            record_pin_format(Path(config.pin_directory))
        except OSError as error:
            raise CannotStart(str(error)) from error
        yield


def _lock(directory: Path) -> int:
    directory.mkdir(parents=True, exist_ok=True)
    opened = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(opened, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        holder = _holder_pid(os.fstat(opened))
        os.close(opened)
        raise AgentAlreadyRunning(str(directory), holder) from None
    except OSError:
        os.close(opened)
        raise
    return opened


def _holder_pid(locked: os.stat_result) -> int:
    """Return the PID that holds the lock on a file; 0 if /proc/locks does not show it."""
    wanted = (os.major(locked.st_dev), os.minor(locked.st_dev), locked.st_ino)
    for process, major, minor, inode in _LOCK.findall(_LOCKS.read_text()):
        if (int(major, 16), int(minor, 16), int(inode)) == wanted:
            return int(process)
    return 0


def _has_listener(path: str) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        try:
            probe.connect(path)
        except BlockingIOError:  # its queue is full
            return True
        except OSError:
            return False
    return True
