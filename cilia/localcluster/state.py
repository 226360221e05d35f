"""State of a running cluster: one JSON file, replaced by rename after each change."""

from contextlib import suppress

import msgspec
from msgspec import Struct

from cilia.contracts.ids import NodeName
from cilia.files.formats import UnsupportedFormat
from cilia.localcluster.discovery import (
    STATE_DIRECTORY,
    DamagedStateFile,
    LocalClusterAddress,
    NoSuchCluster,
    cluster_names,
    read_state,
)
from cilia.localcluster.layout import Layout


class StartedProcess(Struct, frozen=True):
    """Process of a cluster."""

    command: tuple[str, ...]
    namespace: str
    pid: int
    started: int
    """Clock ticks since boot, which tell it from a later process of the same pid."""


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
    """Token that all clusters of one underlay have."""
    seat: int = 0
    mesh_commands: dict[str, tuple[str, ...]] = msgspec.field(default_factory=dict)
    """Replicas of the mesh service, which run once they are asked for."""

    @property
    def layout(self) -> Layout:
        """Names and addresses of its parts."""
        return Layout(self.name, self.seat)

    def save(self) -> None:
        """Write it, all or nothing."""
        path = Layout(self.name).state_file
        path.parent.mkdir(parents=True, exist_ok=True)
        draft = path.with_suffix(".new")
        draft.write_bytes(msgspec.json.format(msgspec.json.encode(self), indent=2))
        draft.replace(path)


def load_state(name: str) -> ClusterState:
    """Read what is known of a cluster.

    Raises:
        BadClusterName, NoSuchCluster: The name is none, or no cluster's.
        UnsupportedFormat, DamagedStateFile: The state file cannot be read.
    """
    return read_state(name, ClusterState)


def states_on(underlay: str) -> list[ClusterState]:
    """Read what is known of the clusters of an underlay."""
    found = []
    for name in cluster_names():
        # A cluster that has just gone, or that this release cannot read, is not a neighbour.
        with suppress(NoSuchCluster, DamagedStateFile, UnsupportedFormat):
            found.append(load_state(name))
    return [state for state in found if underlay and state.underlay == underlay]


def names_on_disk() -> tuple[str, ...]:
    """Return the names of clusters that left anything on disk, with a state file or without."""
    return tuple(sorted(path.name for path in STATE_DIRECTORY.glob("*")))
