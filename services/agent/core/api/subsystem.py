"""API subsystem: serves the agent's API on a unix socket and NATS, and its health and metrics over
HTTP.
"""

import logging
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from msgspec import Raw

from cilia.bus.rpc.calls import Calls, serve_node
from cilia.bus.rpc.reports import report_calls
from cilia.bus.rpc.settings import RunningSettings
from cilia.contracts.messages import Empty
from cilia.contracts.summaries import SMALL_CLUSTER_NODES, SummarizedCall, encode_summaries
from cilia.contracts.tables import ONE_SHARD
from cilia.runtime.diagnostics.health import serve_health
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import OWN_SETTINGS, Config, DenyResponse
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.metrics.pressure import MapPressure
from services.agent.base.subsystem import Subsystem
from services.agent.core.api.calls import Api
from services.agent.core.api.socket import ApiSocket
from services.agent.core.api.status import StatusCollector
from services.agent.core.endpoint.subsystem import EndpointSubsystem
from services.agent.core.flows.reader import FlowSignal
from services.agent.core.ipcache.subsystem import IpcacheSubsystem
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.core.policy.subsystem import PolicySubsystem

log = logging.getLogger(__name__)


class _MetricsTls(Subsystem):
    def __init__(self, config: Config) -> None:
        self._telemetry = config.telemetry

    def warnings(self) -> tuple[str, ...]:
        return self._telemetry.tls_warnings()


class ApiSubsystem(Subsystem):
    """The agent's servers: unix socket, NATS and HTTP."""

    has_independent_loops = True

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
            checkpoint=lambda: node.bus.checkpoint,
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


class Readiness:
    """Responds to ``/healthz?rollout``.

    A ready agent stays ready. The DaemonSet controller replaces all unready old pods together, so a
    restart of the control plane would otherwise give an untested release to every node.
    """

    def __init__(self, subsystems: Sequence[Subsystem]) -> None:
        self._subsystems = subsystems
        self._is_ready = False

    def why_unready(self) -> str:
        """Return why the agent has not become ready yet, or an empty string."""
        if self._is_ready:
            return ""
        errors = [error for each in self._subsystems for error in each.errors() if error]
        reason = "; ".join(errors or filter(None, (each.why_unproven() for each in self._subsystems)))
        self._is_ready = not reason
        return reason


async def summarize(calls: Calls, count_nodes: Callable[[], int]) -> dict[str, Raw]:
    """Return the summaries of the agent's own responses; none in a small cluster.

    They let a client show the status of the cluster without sending a request to every agent.
    """
    if count_nodes() <= SMALL_CLUSTER_NODES:
        return {}
    (_, status), (_, flow_status) = calls[SummarizedCall.STATUS], calls[SummarizedCall.FLOW_STATUS]
    try:
        return encode_summaries(await status(Empty()), await flow_status(Empty()))
    except Exception:  # a broken status report must not make the node stale
        log.exception("failed to summarize the agent's status; sending the heartbeat without a summary")
        return {}
