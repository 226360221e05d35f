"""Records and checks which node owns the state directory, and its format version.

A renamed machine or a cloned disk has the records of another node. An agent that adopted them would
cause that node's pods to be removed from the cluster.
"""

import logging
import os
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from cilia.contracts.ids import NodeName
from cilia.runtime.files.disk import read_or_set_aside, replace_file
from cilia.runtime.files.formats import FORMAT_VERSION, UNVERSIONED, check_json_format
from services.agent.base.config import Config
from services.agent.base.errors import StateOwnerMismatch

log = logging.getLogger(__name__)

OWNER_FILE: Final = "node.json"
LEASE_FILE: Final = "lease"
"""Format version 1 keeps the node's etcd lease in this file, which later versions do not use."""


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
