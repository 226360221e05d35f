"""Node health subsystem: probes the paths to other nodes and reports the results."""

import asyncio
import errno
import random
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from cilia.contracts.ids import NodeName
from cilia.contracts.node_health import NodeHealth, PeerHealth
from cilia.contracts.services import HEALTH_PORT_ID, Backend, BackendKey, Service, ServicePort, ServiceType
from cilia.contracts.tables import Node
from cilia.runtime.diagnostics.metrics import Metrics, Series
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.subsystem import Subsystem
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.endpoint.store import Pod
from services.agent.features.node_health.endpoint import HealthEndpoint
from services.agent.features.node_health.peers import Peers
from services.agent.features.node_health.prober import Prober, Sender
from services.agent.features.node_health.sockets import ProbeSockets

NAME: Final = "health.endpoint"


class HealthSubsystem(Subsystem):
    """Produces this node's row of the health matrix. An unhealthy peer is not an agent error.

    Args:
        tell: Called when a peer's set of failing probes changes.
    """

    def __init__(
        self, config: Config, tell: Callable[[PeerHealth], None], endpoint: HealthEndpoint, sender: Sender | None = None
    ) -> None:
        self.endpoint = endpoint
        self._is_on = config.health.period_seconds > 0
        self._has_endpoint = config.health.endpoint
        self.peers = Peers(config.node, random.Random(config.node))
        self.prober = Prober(config, self.peers, sender or ProbeSockets(config.health, endpoint), tell)

    def feed(self, upserts: Mapping[NodeName, Node], removes: Iterable[NodeName]) -> None:
        """Apply changes of the nodes table. A node that runs Cilium would answer no probe."""
        if self._is_on:
            agents = {name: row for name, row in upserts.items() if not row.runs_cilium}
            self.peers.feed(agents, (*removes, *(upserts.keys() - agents.keys())), asyncio.get_running_loop().time())
            self.prober.peers_changed()

    def summarize(self) -> NodeHealth | None:
        """Return this node's probe results, or None if probes are disabled."""
        if not self._is_on:
            return None
        return replace(self.peers.summarize(self.prober.cycle_seconds), endpoint_error=self.endpoint.error)

    def status_fields(self) -> dict[str, object]:
        """Return the probe results."""
        return {"health": self.summarize()}

    def loops(self) -> dict[str, Loop]:
        """Return the loops that probe, and the loop that keeps the health endpoint."""
        loops: dict[str, Loop] = {"peer rounds": self.prober.run_rounds, "peer rechecks": self.prober.run_rechecks}
        loops["peer scans"] = self.prober.run_scans
        if self._has_endpoint:
            loops["health endpoint"] = self.endpoint.run
        return loops if self._is_on else {}

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the probe counters and the number of peers per state, without per-peer
        series.
        """
        metrics.count("health_probes", self.prober.counters)
        metrics.gauges(
            "cilium_node_health_connectivity_status", "other nodes by health probe result", self._count_peers
        )

    def _count_peers(self) -> Series:
        row = self.summarize()
        for state, number in row.counts.items() if row else ():
            yield {"type": "node", "status": state.replace("pending", "unknown")}, number


class HealthPort:
    """Keeps the port in the Service maps while nothing else uses it.

    The port is a hostPort. A real NodePort would not work: the probing node would load-balance the
    probe itself, so this node's uplink would never handle it. The agent gives the port up if a host
    process or a pod uses it.

    Args:
        serve: Writes a Service into the maps, and returns True if it is programmed.
        pods: The node's pods; iterated again for each check.
    """

    def __init__(self, config: Config, serve: Callable[[ServiceView], bool], pods: Iterable[Pod]) -> None:
        self._config = config
        self._serve = serve
        self._pods = pods
        self._port = config.health.node_port

    def keep(self, addresses: Sequence[str]) -> str:
        """Forward the port to the endpoint's addresses. Return the problem if that is not
        possible.
        """
        if not self._port:
            return ""
        families = {":" in address for address in addresses}
        frontends = tuple(each for each in (self._config.ipv4, self._config.ipv6) if each and (":" in each) in families)
        port = f"TCP port {self._port} (setting 'health.node_port')"
        if user := self._find_port_conflict(frontends):
            self._serve(self._view((), ()))
            return f"{user} uses {port}"
        return "" if self._serve(self._view(frontends, addresses)) else f"failed to add {port} to the Service maps"

    def _find_port_conflict(self, frontends: Sequence[str]) -> str:
        for pod in self._pods:
            if any((each.protocol, each.port) == ("TCP", self._port) for each in pod.host_ports):
                return f"pod {pod.full_name}"
        return "a process on the host" if any(_has_listener(each, self._port) for each in frontends) else ""

    def _view(self, frontends: tuple[str, ...], addresses: Sequence[str]) -> ServiceView:
        target = self._config.health.port
        port = ServicePort("", socket.IPPROTO_TCP, target, host_port=self._port)
        service = Service(HEALTH_PORT_ID, 0, ServiceType.CLUSTER_IP, (port,) * len(frontends), (), has_backends=True)
        targets = (target,) * len(frontends)
        backends = {BackendKey(NAME, address, targets): Backend(0, node=self._config.node) for address in addresses}
        return ServiceView(service, backends, frontends)


def _has_listener(address: str, port: int) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as dry_run:
            dry_run.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            dry_run.bind((address, port))
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False
