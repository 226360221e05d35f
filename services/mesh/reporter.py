"""Reports the mesh status from the leader, the only replica that watches remote clusters."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from cilia.bus import Bus
from cilia.bus.rpc.calls import serve_alone
from cilia.contracts.mesh_service import MESH_SURVEY, MeshReport, RemoteReport
from cilia.contracts.messages import Empty
from cilia.contracts.principals import Role
from cilia.runtime.diagnostics.metrics import Metrics
from services.mesh.cache import MeshCache
from services.mesh.config import Config
from services.mesh.gateway.subsystem import advertised_endpoints

NO_ADDRESS: Final = "the mesh component's setting listen has no IP address to announce; set one, or set advertise"


@dataclass(frozen=True, slots=True)
class Reporter:
    """Handles ``survey``, the request for the mesh status."""

    bus: Bus
    config: Config
    cache: MeshCache
    remotes: Callable[[], tuple[RemoteReport, ...]]

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the metric that signals an incompatible mesh configuration."""
        metrics.gauge(
            "mesh_unfit",
            "1 while this cluster's configuration is incompatible with its remote clusters; see 'cilia mesh status'",
            lambda: bool(self.cache.remotes and self.cache.find_problem()),
        )

    async def run(self) -> None:
        """Serve requests until cancelled."""
        await serve_alone(self.bus, Role.MESH, MESH_SURVEY.handled_by(self.report))

    async def report(self, _: Empty) -> MeshReport:
        """Return the report."""
        endpoints = advertised_endpoints(self.config, self.cache.gateways.addresses)
        return MeshReport(
            membership=self.cache.membership,
            endpoints=endpoints,
            exported=self.cache.choice.backlog.counts,
            remotes=self.remotes(),
            unfit=self.cache.find_problem() or ("" if endpoints else NO_ADDRESS),
            export_namespaces=self.config.export_namespaces,
            export_selector=self.config.export_selector,
        )
