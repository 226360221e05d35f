"""The operations that differ between Cilia and Cilium. All measurements use only these."""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import Final

from cilia.cli.localcluster.layout import Layout
from cilia.runtime.errors import Failure
from laboratory.balancing.manifests import Manifest
from laboratory.runtimes.cgroups import new_cgroup
from laboratory.runtimes.plugin import Plugin

NEAR: Final = "node1"
"""The clients' node."""
FAR: Final = "node2"
NODES: Final = (NEAR, FAR)
PolicyWriter = Callable[[Manifest], Awaitable[None]]


class NotComparable(Failure):
    """One side does not do the work that the comparison assumes."""

    def __init__(self, side: "Side", problem: str) -> None:
        super().__init__(f"cannot compare, because with {side.name} {problem}")


class Side(ABC):
    """A running installation with two nodes."""

    name: str
    new_pod_labels: Mapping[str, str]
    """The labels of a pod that the plugin has connected, before :meth:`label`."""

    def __init__(self, layout: Layout, cgroups: Mapping[str, Path]) -> None:
        self.layout, self.cgroups = layout, cgroups

    @abstractmethod
    def describe(self) -> str:
        """Return the version, and the features that depend on the machine."""

    @abstractmethod
    def plugin(self, node: str) -> Plugin:
        """Return a node's CNI plugin."""

    @abstractmethod
    def label(self, node: str, container: str, address: str, labels: dict[str, str]) -> None:
        """Replace the labels of a new pod."""

    @abstractmethod
    def policy_writer(self) -> AbstractAsyncContextManager[PolicyWriter]:
        """Provide a function that submits a policy without waiting for the nodes.

        The calling thread must be in the hub's network namespace.
        """

    @abstractmethod
    def write_services(self, services: Sequence[Manifest], slices: Sequence[Manifest]) -> None:
        """Submit Services and their EndpointSlices."""

    @abstractmethod
    def stop_agent(self, node: str) -> None:
        """Send SIGTERM to an agent, and wait until it has exited."""

    @abstractmethod
    def start_agent(self, node: str) -> None:
        """Start an agent without waiting for it."""

    @abstractmethod
    def wait_until_ready(self) -> None:
        """Wait until all agents report that they are ready. No figure includes this time."""

    @abstractmethod
    def find_processes(self) -> dict[int, str]:
        """Return the role of each process by its ID. On nodes, the role is ``agent``."""

    @abstractmethod
    def pin_directories(self) -> list[Path]:
        """Return the directories of all pinned BPF objects."""


@contextmanager
def node_cgroups(cluster: str) -> Iterator[dict[str, Path]]:
    """Create a cgroup for each node, so that a socket runs the hooks of only one agent."""
    with ExitStack() as stack:
        yield {node: stack.enter_context(new_cgroup(f"cilia-{cluster}.{node}")) for node in NODES}
