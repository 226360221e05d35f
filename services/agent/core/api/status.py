"""Collects the agent's status from its subsystems: readiness, pending work and counters."""

import os
import time
from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from cilia import __version__
from cilia.bus.rpc.reports import BUILD
from cilia.bus.rpc.settings import RunningSettings
from cilia.contracts.agent import AgentState, AgentStatus, TableStatus
from cilia.contracts.messages import OwnCertificate
from cilia.runtime.diagnostics.metrics import Metrics, add_process_metrics, rss_bytes
from cilia.runtime.net.tls import own_certificate
from services.agent.base.config import Config
from services.agent.base.subsystem import Subsystem
from services.agent.core.endpoint.subsystem import EndpointSubsystem
from services.agent.core.node.subsystem import NodeSubsystem

MAX_LISTED_NAMES: Final = 50
"""Maximum length of each list of problems in the status. The metric of unprotected containers
counts all of them.
"""
STARTING_SECONDS: Final = 10.0
"""Time after startup in which a problem is reported as "starting" instead of "degraded"."""
ARCHITECTURES: Final = {"x86_64": "amd64", "aarch64": "arm64"}
"""The kernel's name -> Go's name, which Cilium reports."""


class StatusCollector:
    """Collects the status of the subsystems without changing them."""

    def __init__(
        self,
        config: Config,
        node: NodeSubsystem,
        endpoints: EndpointSubsystem,
        subsystems: Sequence[Subsystem],
        settings: RunningSettings[Config],
        *,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._config = config
        self._node = node
        self._endpoints = endpoints
        self._subsystems = subsystems
        self.settings = settings
        self._clock = clock
        self._started = clock()

    def certificate(self) -> OwnCertificate:
        """Return the agent's client certificate for NATS."""
        return own_certificate(self._config.nats.credentials)

    def degraded_reason(self) -> str:
        """Return why the agent is degraded, or an empty string."""
        return "; ".join(error for subsystem in self._subsystems for error in subsystem.errors() if error)

    def status(self) -> AgentStatus:
        """Return the agent's complete status."""
        uptime = self._clock() - self._started
        tables = self._node.table_statuses()
        common = AgentStatus(
            node=self._config.node,
            state=agent_state(self.degraded_reason(), uptime, tables),
            version=__version__,
            pid=os.getpid(),
            uptime_seconds=round(uptime, 3),
            ipv4=self._config.ipv4,
            pod_cidrs=self._node.pool.blocks,
            endpoints=len(self._endpoints.endpoints),
            endpoints_ready=self._endpoints.count_ready(),
            rss_bytes=rss_bytes(),
            bus_connected=self._node.bus.connected,
            tables=tables,
            loops=tuple(loop for subsystem in self._subsystems for loop in subsystem.statuses()),
            ipv6=self._config.ipv6,
            settings=self.settings.digest,
            warnings=tuple(text for each in self._subsystems for text in each.warnings() if text)[:MAX_LISTED_NAMES],
            ailment=self.degraded_reason(),
            endpoints_audited=sum(pod.audit for pod in self._endpoints.endpoints),
        )
        fields = {name: value for each in self._subsystems for name, value in each.status_fields().items()}
        return replace(common, **fields)

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the metrics of all subsystems and of the process."""
        for subsystem in self._subsystems:
            subsystem.register_metrics(metrics)
        add_process_metrics(metrics)
        register_version_metric(metrics)


def agent_state(degraded: str, uptime_seconds: float, tables: Sequence[TableStatus]) -> AgentState:
    """Return whether the agent is starting, degraded or ready.

    Args:
        degraded: Why the agent is degraded, or an empty string.
    """
    is_young = uptime_seconds < STARTING_SECONDS
    if is_young and (degraded or not all(table.complete for table in tables)):
        return AgentState.STARTING
    return AgentState.DEGRADED if degraded else AgentState.READY


def register_version_metric(metrics: Metrics) -> None:
    """Export metrics for Cilia's version and commit."""
    machine = os.uname().machine
    labels = {"version": BUILD.version, "revision": BUILD.commit, "arch": ARCHITECTURES.get(machine, machine)}
    metrics.gauges("cilium_version", "always 1; the labels give Cilia's version", lambda: [(labels, 1)])
