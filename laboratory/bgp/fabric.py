"""Adds BGP to a local test cluster: an FRR router between the nodes, and a speaker on each node."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from cilia.cli.localcluster import processes
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.namespaces import ip
from cilia.cli.localcluster.procfs import is_running
from cilia.cli.localcluster.state import StartedProcess
from cilia.kernel.bird.speaker import CONTROL_SOCKET
from laboratory.bgp.router import Router
from laboratory.wait import block_until
from services.agent.features.bgp.speaker import DIRECTORY

_CONFINED: Final = ("setpriv", "--inh-caps=-all", "--bounding-set=-all,+net_raw,+net_bind_service")
"""The capabilities that the chart and the unit give the speaker."""


class Fabric:
    """The router and the speakers. The caller closes it."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._layout, self._nodes = cluster.layout, cluster.state.nodes
        self.ipv4 = tuple(node.ipv4 for node in self._nodes)
        self.ipv6 = tuple(node.ipv6 for node in self._nodes)
        self.router = Router(self._layout.hub)
        self.speakers: dict[str, StartedProcess] = {}
        for node in self._nodes:
            self.start_speaker(node.name)

    def directory(self, node: str) -> Path:
        """Return the directory that a node's agent and speaker share."""
        return self._layout.node_state(node) / DIRECTORY

    def start_speaker(self, node: str) -> None:
        """Run ``cilia bgp speaker`` on a node."""
        program = str(Path(sys.executable).with_name("cilia"))
        command = (*_CONFINED, program, "bgp", "speaker", "--directory", str(self.directory(node)))
        self.speakers[node] = processes.start(self._layout, f"bgp/{node}", self._layout.namespace(node), command)

    def restart_speaker(self, node: str) -> None:
        """Restart a speaker gracefully, as the chart and the unit do."""
        command = ["birdc", "-s", str(self.directory(node) / CONTROL_SOCKET), "graceful", "restart"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
        block_until(lambda: not is_running(self.speakers[node]))
        processes.terminate([self.speakers[node]])
        self.start_speaker(node)

    def advertisers(self, prefix: str) -> set[str]:
        """Return the nodes from which the router has a path to a prefix."""
        paths = self.router.paths(prefix)
        return {node.name for node in self._nodes if node.ipv4 in paths or node.ipv6 in paths}

    @contextmanager
    def silenced(self, node: str) -> Iterator[None]:
        """Drop all of a node's frames for the block, while its link stays up."""
        ip(f"-n {self._layout.hub}", [f"link set to-{node} nomaster"])
        try:
            yield
        finally:
            ip(f"-n {self._layout.hub}", [f"link set to-{node} master br0"])

    def close(self) -> None:
        """Stop the speakers and the router."""
        processes.terminate(self.speakers.values())
        self.router.close()
