"""Gives one agent exclusive use of the node's state directory and pinned maps, and checks their
owner and format.

Two agents would remove each other's pods as leftovers. The kernel releases the lock when the
process exits for any reason. A suspended process keeps the lock, so it can resume safely.
"""

import fcntl
import logging
import os
import re
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from cilia.contracts.ids import NodeName
from cilia.kernel.datapath.errors import DatapathError
from cilia.kernel.datapath.features import ensure_bpffs
from cilia.runtime.files.disk import read_or_set_aside, replace_file
from cilia.runtime.files.formats import FORMAT_VERSION, UNVERSIONED, check_format, check_json_format
from services.agent.base.config import Config
from services.agent.base.errors import AgentAlreadyRunning, CannotStart, StateOwnerMismatch

_LOCKS: Final = Path("/proc/locks")
_LOCK: Final = re.compile(r"FLOCK +\S+ +WRITE (\d+) ([0-9a-f]+):([0-9a-f]+):(\d+) ")
log = logging.getLogger(__name__)

OWNER_FILE: Final = "node.json"
LEASE_FILE: Final = "lease"
"""Format version 1 keeps the node's etcd lease in this file, which later versions do not use."""
FORMAT_LINK: Final = "format_version"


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


# Records and checks which node owns the state directory, and its format version.
#
# A renamed machine or a cloned disk has the records of another node. An agent that adopted them
# would cause that node's pods to be removed from the cluster.


class StateOwner(Struct, frozen=True):
    """Node by which a state directory was written."""

    cluster: str
    node: NodeName
    format_version: int = UNVERSIONED
    """Format version of all files in the directory."""

    def __str__(self) -> str:
        return f"node {self.node!r} of cluster {self.cluster!r}"


def owner_file(config: Config) -> Path:
    """Return the file that names the owner of the state directory."""
    return Path(config.state_directory) / OWNER_FILE


def has_state(config: Config) -> bool:
    """Return True if an agent has claimed the state directory before."""
    return os.path.lexists(owner_file(config))


def claim_state(config: Config) -> None:
    """Check that the state directory belongs to this node, and record this node as its owner.

    Raises:
        StateOwnerMismatch: It belongs to another node.
        UnsupportedFormat: A newer release wrote it.
    """
    path, own = owner_file(config), StateOwner(config.cluster, config.node, FORMAT_VERSION)
    owner = read_owner(path)
    if owner == own:
        return
    if owner is not None and (owner.cluster, owner.node) != (own.cluster, own.node):
        raise StateOwnerMismatch(config.state_directory, str(owner), str(own))
    try:
        replace_file(path, msgspec.json.encode(own))
        path.with_name(LEASE_FILE).unlink(missing_ok=True)
    except OSError as error:  # a full disk must not stop the agent; the next start tries again
        log.warning("failed to write %s, will retry at the next start: %s", path, error)


def read_owner(path: Path) -> StateOwner | None:
    """Return the recorded owner; None if the file is missing or corrupt.

    Raises:
        UnsupportedFormat: A newer release wrote the file.
    """

    def decode(data: bytes) -> StateOwner:
        check_json_format(f"the state directory {path.parent}", data)
        return msgspec.json.decode(data, type=StateOwner)

    return read_or_set_aside(path, decode)


# Records and checks the format version of the pinned BPF maps, to reject an incompatible release.
#
# The version is the target of a symbolic link beside the pins, because bpffs cannot hold a regular
# file.


def check_pin_format(pins: Path) -> int:
    """Return the format version of a pin directory.

    Raises:
        UnsupportedFormat: This release cannot read that version.
    """
    link = pins / FORMAT_LINK
    return check_format(f"the pin directory {pins}", os.readlink(link) if link.is_symlink() else UNVERSIONED)


def record_pin_format(pins: Path) -> None:
    """Record the current format version, atomically. Call it before any map is migrated."""
    if check_pin_format(pins) != FORMAT_VERSION:
        draft = pins / f"{FORMAT_LINK}_new"
        draft.unlink(missing_ok=True)
        draft.symlink_to(str(FORMAT_VERSION))
        draft.replace(pins / FORMAT_LINK)
