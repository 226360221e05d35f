"""Health check subsystem. It is idle unless a Service uses health checks."""

from collections.abc import Iterable
from functools import partial
from itertools import islice

from cilia.contracts.agent_events import AgentEventKind
from cilia.contracts.ids import NodeName
from cilia.contracts.loadbalancer import LOADBALANCER_HEALTH
from cilia.contracts.tables import ONE_SHARD
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config
from services.agent.base.subsystem import Subsystem
from services.agent.core.balancer.directory import ServiceDirectory
from services.agent.core.events.log import EventLog
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.features.node_health.paths import Probe
from services.agent.features.node_health.sockets import ProbeSockets
from services.agent.features.service_health.checker import Checker
from services.agent.features.service_health.ports import HealthPorts
from services.agent.features.service_health.probe import probe
from services.agent.features.service_health.results import Target


class CheckSubsystem(Subsystem):
    """Runs active checks of backends, and serves ``healthCheckNodePort``."""

    def __init__(self, config: Config, node: NodeSubsystem, directory: ServiceDirectory, events: EventLog) -> None:
        self._config, self._nodes, self._events = config, node.tables.nodes, events
        send = partial(node.bus.call, LOADBALANCER_HEALTH)
        self._checker = Checker(events.node, partial(probe, is_alive=self._is_alive), send, self._record_health_change)
        self._ports = self.own(HealthPorts(events.node, self._record_port_conflict))
        directory.service_changed.subscribe(self._checker.update_service)
        directory.service_changed.subscribe(self._ports.update_service)

    def loops(self) -> dict[str, Loop]:
        """Return the loops that check, report and listen."""
        return {
            "backend checks": self._checker.probes.run,
            "backend reports": self._checker.report,
            "health ports": self._ports.listeners.run,
        }

    def errors(self) -> Iterable[str]:
        """Return why results cannot be reported, or why a port is not open."""
        return self._checker.last_error, *islice(self._ports.errors.values(), 1)

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the counters."""
        metrics.count("backend_checks", self._checker.counters)

    async def _is_alive(self, node: str) -> bool:
        if (row := self._nodes.rows(ONE_SHARD).get(NodeName(node))) is None:
            return False
        requested = Probe("node", "tcp", "ipv4", self._config.ipv4, row.ipv4)
        return await ProbeSockets(self._config.health).send(requested) is not None

    def _record_health_change(self, target: Target, failure: str) -> None:
        kind = AgentEventKind.BACKEND_FAILING if failure else AgentEventKind.BACKEND_PASSING
        detail = f"port {target.port} of {target.backend.address}: {failure or 'passes'}"
        self._events.add(kind, target.backend.service, detail=detail)

    def _record_port_conflict(self, service: str, reason: str) -> None:
        self._events.add(AgentEventKind.PORT_TAKEN, service, detail=reason)
