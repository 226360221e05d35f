"""The files through which the agent controls the *runner* of a gateway's replica.

Each replica has a directory in ``<state>/gateways``, which its runner locks. The runner kills the
replica when that directory is removed. A runner outlives upgrades, so these files cannot change.
"""

from pathlib import Path
from typing import Final

from msgspec import Struct

RUNNER_MODULE: Final = "services.gateway.runner"
SYSTEMD_SOCKET: Final = "/run/cilia-gateway.sock"
"""systemd starts one runner for each connection to this socket."""
RECORD_FILE: Final = "replica.json"
START_FILE: Final = "start"
"""Asks for a runner, which deletes the file once it has locked the directory."""
STOP_FILE: Final = "stop"
"""Makes the runner drain the replica, and exit."""
PROBLEM_FILE: Final = "problem"
"""The runner's latest failure, as text."""
NETNS_SOCKET: Final = "netns.sock"
"""The runner sends each client a file descriptor of the replica's network namespace."""


class ReplicaRecord(Struct, frozen=True):
    """What a replica runs. The agent replaces the replica if any field should be different."""

    gateway: str
    envoy: str
    build: str
    """Identifies the installed versions of Cilia and Envoy."""
    labels: tuple[str, ...] = ()
    """Security labels of its endpoint."""
    arguments: tuple[str, ...] = ()
    """Further flags of ``cilia-gateway``."""


def replicas_directory(state_directory: str | Path) -> Path:
    """Return the directory with a node's replicas."""
    return Path(state_directory, "gateways").absolute()
