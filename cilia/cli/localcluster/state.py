"""Stores the state of a running local cluster in a JSON file, which is replaced atomically."""

from contextlib import suppress

import msgspec
from msgspec import Struct

from cilia.cli.localcluster.discovery import (
    STATE_DIRECTORY,
    DamagedStateFile,
    LocalClusterAddress,
    NoSuchCluster,
    cluster_names,
    read_state,
)
from cilia.cli.localcluster.layout import Layout
from cilia.contracts.ids import NodeName
from cilia.runtime.files.formats import UnsupportedFormat


class StartedProcess(Struct, frozen=True):
    """Process of a cluster."""

    command: tuple[str, ...]
    namespace: str
    pid: int
    started: int
    """Start time in clock ticks since boot, to detect a reused PID."""


class UnderlayNode(Struct, frozen=True):
    """Node with its addresses on the underlay."""

    name: NodeName
    ipv4: str
    ipv6: str = ""


class ClusterState(LocalClusterAddress, frozen=True):
    """State of one cluster, as its file holds it."""

    nodes: tuple[UnderlayNode, ...]
    processes: dict[str, StartedProcess] = msgspec.field(default_factory=dict)
    underlay: str = ""
    """Random ID of the underlay. Clusters that share an underlay have the same ID."""
    seat: int = 0
    mesh_commands: dict[str, tuple[str, ...]] = msgspec.field(default_factory=dict)
    """Commands of the mesh component's replicas, which are started on demand."""

    @property
    def layout(self) -> Layout:
        """Names and addresses of its parts."""
        return Layout(self.name, self.seat)

    def save(self) -> None:
        """Write the state file atomically."""
        path = Layout(self.name).state_file
        path.parent.mkdir(parents=True, exist_ok=True)
        draft = path.with_suffix(".new")
        draft.write_bytes(msgspec.json.format(msgspec.json.encode(self), indent=2))
        draft.replace(path)


def load_state(name: str) -> ClusterState:
    """Read a cluster's state file.

    Raises:
        BadClusterName, NoSuchCluster: The name is invalid, or the cluster does not exist.
        UnsupportedFormat, DamagedStateFile: The state file cannot be read.
    """
    return read_state(name, ClusterState)


def states_on(underlay: str) -> list[ClusterState]:
    """Return the states of all clusters on an underlay."""
    found = []
    for name in cluster_names():
        # A cluster that has just gone, or that this release cannot read, is not a neighbour.
        with suppress(NoSuchCluster, DamagedStateFile, UnsupportedFormat):
            found.append(load_state(name))
    return [state for state in found if underlay and state.underlay == underlay]


def names_on_disk() -> tuple[str, ...]:
    """Return the names of clusters that left anything on disk, with a state file or without."""
    return tuple(sorted(path.name for path in STATE_DIRECTORY.glob("*")))
