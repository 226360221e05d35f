"""API subsystem: serves the agent's API on a unix socket and NATS, and its health and metrics over
HTTP.
"""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from cilia.bus.rpc.calls import serve_node
from cilia.bus.rpc.reports import report_calls
from cilia.bus.rpc.settings import RunningSettings
from cilia.contracts.tables import ONE_SHARD
from cilia.runtime.diagnostics.health import serve_health
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import OWN_SETTINGS, Config, DenyResponse
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.metrics.pressure import MapPressure
from services.agent.base.subsystem import Subsystem
from services.agent.core.api.calls import Api
from services.agent.core.api.readiness import Readiness
from services.agent.core.api.socket import ApiSocket
from services.agent.core.api.status import StatusCollector
from services.agent.core.api.summaries import summarize
from services.agent.core.endpoint.subsystem import EndpointSubsystem
from services.agent.core.flows.reader import FlowSignal
from services.agent.core.ipcache.subsystem import IpcacheSubsystem
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.core.policy.subsystem import PolicySubsystem


class _MetricsTls(Subsystem):
    def __init__(self, config: Config) -> None:
        self._telemetry = config.telemetry

    def warnings(self) -> tuple[str, ...]:
        return self._telemetry.tls_warnings()


class ApiSubsystem(Subsystem):
    """The agent's servers: unix socket, NATS and HTTP."""

    def __init__(
        self,
        config: Config,
        kernel: Kernel,
        node: NodeSubsystem,
        endpoints: EndpointSubsystem,
        policy: PolicySubsystem,
        ipcache: IpcacheSubsystem,
        sinks: FlowSignal,
        metrics: Metrics,
        subsystems: Sequence[Subsystem],
    ) -> None:
        """Collect the calls, live settings, statuses and metrics of all other ``subsystems``."""
        self._config, self._bus, self._metrics = config, node.bus, metrics
        live = (setting for each in subsystems for setting in each.live_settings())
        replaced = {name: value for each in subsystems for name, value in each.replaced_settings().items()}
        settings = RunningSettings(config.node, config, live, OWN_SETTINGS, replaced=replaced)
        self._status = status = StatusCollector(config, node, endpoints, [*subsystems, _MetricsTls(config)], settings)
        self._why_unready = Readiness(subsystems).why_unready
        status.register_metrics(metrics)
        entries = {name: read for each in subsystems for name, read in each.map_entries().items()}
        MapPressure(kernel.objects, entries).register_metrics(metrics)
        others = {name: call for each in subsystems for name, call in each.calls().items()}
        api = Api(
            config.node,
            endpoints=endpoints,
            policy=policy.reconciler,
            ipcache=ipcache,
            objects=kernel.objects,
            status=status,
            readers=kernel.readers,
            sends_deny_responses=config.policy_deny_response is DenyResponse.ICMP,
        )
        reports = report_calls(config.node, status.settings, metrics)
        self._calls = {**api.calls(), **reports, **status.settings.calls(), **others}
        self._socket = ApiSocket(Path(config.socket), self._calls, sinks)
        node.registration.summarize = partial(summarize, self._calls, lambda: len(node.tables.nodes.rows(ONE_SHARD)))

    def loops(self) -> dict[str, Loop]:
        """Return one loop for each server."""
        telemetry, unhealthy = self._config.telemetry, self._status.degraded_reason
        return {
            "socket": self._socket.run,
            "calls": lambda: serve_node(self._bus, self._config.node, self._calls),
            "health": lambda: serve_health(
                telemetry.listen, self._metrics, unhealthy, self._why_unready, tls=telemetry
            ),
        }
