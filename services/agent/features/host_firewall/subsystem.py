"""Host firewall subsystem: connects the reconciler to its inputs, and shows its state."""

import asyncio
import logging
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from cilia.bus import Bus
from cilia.bus.rpc.calls import Calls
from cilia.contracts.host_policy import (
    AGENT_HOST_FIREWALL,
    HOST_ASSIGNMENTS,
    POLICY_HOST_REPORT,
    HostAssignment,
    HostFirewall,
    HostReport,
    HostState,
    InspectHost,
    is_host_version,
)
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.tables import ONE_SHARD
from cilia.kernel.datapath.errors import DatapathError
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.notify import Signal, Wakeup
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.files.directory_watch import DirectoryWatch
from cilia.runtime.process.lifecycle import Loop
from cilia.table.subscriber import TableSubscriber
from services.agent.base.address import ip_text
from services.agent.base.config import Config
from services.agent.base.datapath.drift.reporter import Drift
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.subsystem import Subsystem
from services.agent.core.balancer.directory import ServiceDirectory
from services.agent.core.host.subsystem import HostSubsystem
from services.agent.core.ipcache.subsystem import IpcacheSubsystem
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.core.policy.subsystem import PolicySubsystem
from services.agent.features.bgp.exchange import BgpExchange
from services.agent.features.host_firewall.connections import read_sockets
from services.agent.features.host_firewall.disabled import COPIES_FILE, register_state
from services.agent.features.host_firewall.fallback import REFRESH_SECONDS
from services.agent.features.host_firewall.reconciler import FirewallReconciler
from services.agent.features.host_firewall.saved import read_saved
from services.agent.features.host_firewall.surroundings import SurroundingsWatch
from services.agent.features.host_firewall.versions import Versions
from services.agent.features.mesh.subsystem import MeshSubsystem

log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 1.0
PATIENCE_SECONDS: Final = 10.0
"""Time for which a version may be pending before the status warns."""
MAX_LISTED: Final = 2000
"""Connections, and addresses, that fit into one response."""
MAX_REASON_LENGTH: Final = 1000
FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS = 2.0, 60.0
SETTLE_SECONDS: Final = 0.1
"""Delay of a report. Most probations end sooner, and then need only one write to etcd."""


class HostFirewallSubsystem(Subsystem):
    """The host firewall of a node with the setting ``host_firewall``."""

    def __init__(
        self,
        config: Config,
        kernel: Kernel,
        node: NodeSubsystem,
        policy: PolicySubsystem,
        ipcache: IpcacheSubsystem,
        host: HostSubsystem,
    ) -> None:
        self._config, self._kernel, self._node, self._host = config, kernel, node, host
        self._due, self._devices_changed = Wakeup(), Wakeup()
        self._reports = Reports(node.bus, config.node)
        self._report, self._since = HostReport(config.node, HostState.OPEN), 0.0
        self._deadline = 0.0, 0
        """The trial's deadline, and its Unix time in ns."""
        saved, file = read_saved(config), Path(config.state_directory) / COPIES_FILE
        versions = Versions(policy.reconciler, ipcache.reconciler, node.tables, bus=node.bus, file=file)
        self.copies = versions.copies
        node.registration.accepted.subscribe(self.copies.on_registered)
        self._around = around = SurroundingsWatch(config, node.bus, saved.surroundings)
        around.set_devices(kernel.devices)
        host.follow(around.set_own_addresses)
        self.reconciler = self.own(
            FirewallReconciler(
                config, kernel, versions=versions, around=around, saved=saved, own=lambda: host.addresses.own
            )
        )
        around.changed.subscribe(self._update_guards)
        self._reports.assigned.subscribe(self._due.set)
        policy.acknowledgements.realised.subscribe(self._on_realised)
        kernel.host.updated.subscribe(self._on_devices)
        kernel.drift_checks.add("host firewall", self._check_drift)

    def guard_peers(self, services: ServiceDirectory, mesh: MeshSubsystem, bgp: BgpExchange) -> None:
        """Guard the flows to the API servers, the remote clusters and the routers."""
        if self._config.kubernetes.enabled:
            services.service_changed.subscribe(self._around.set_service)
        mesh.follower.clusters_changed.subscribe(lambda: self._around.set_clusters(self._node.clusters.rows(ONE_SHARD)))
        bgp.sessions_resolved.subscribe(self._around.set_sessions)

    def loops(self) -> dict[str, Loop]:
        """Return all loops."""
        return {
            "host firewall": self._run,
            "host firewall devices": self._attach_to_new_devices,
            "host firewall console": self._watch_off_file,
            "host firewall servers": self._around.run,
            "host firewall servers file": self._around.watch_file,
            "table hosts": self._reports.subscribe,
            "feed hosts": self._reports.watch,
            "host firewall reports": self._reports.run,
            "host firewall copies": self.copies.run,
        }

    def calls(self) -> Calls:
        """Return the call behind ``explain`` and ``apply``."""
        return AGENT_HOST_FIREWALL.handled_by(self._inspect)

    def warnings(self) -> Iterable[str]:
        """Return problems as warnings, because they must not keep pods off the node."""
        yield from (self._kernel.host_hooks.error, self._reports.error, self.copies.error, self.reconciler.disk_error)
        yield self.reconciler.fallback.error
        state, reason = self._report.state, self._report.reason
        if state is HostState.SUSPENDED:
            yield f"the host firewall is off, because {reason}"
        elif state is HostState.ROLLED_BACK:
            yield f"the new host policy was rolled back, because {reason}"
        elif state is HostState.PENDING and time.monotonic() - self._since > PATIENCE_SECONDS:
            extent = "fully enforced" if self.reconciler.fallback.version else "enforced"
            yield f"the host policy is not {extent} yet: {reason}"
        else:
            yield self.reconciler.loss

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the gauge of the state."""
        register_state(metrics, lambda: self._report.state)

    def _on_realised(self, subjects: Iterable[Identity]) -> None:
        if any(map(is_host_version, subjects)):
            self._due.set()

    def _on_devices(self) -> None:
        self._around.set_devices(self._kernel.devices)
        self._devices_changed.set()

    def _update_guards(self) -> None:
        """Write the guards at once, because the flow that needs them is about to open."""
        with suppress(DatapathError):  # the step tries again, and reports a failure
            self.reconciler.write_guards()
        self._due.set()

    async def _check_drift(self) -> list[Drift]:
        return [Drift("host firewall", tuple(self.reconciler.repair()))]

    async def _attach_to_new_devices(self) -> None:
        while True:
            await self._devices_changed.wait()
            with suppress(DatapathError, OSError):  # the drift check tries again, and reports it
                await self._kernel.repair_host_hooks()

    async def _watch_off_file(self) -> None:
        with DirectoryWatch(self.reconciler.off_file.parent) as watch:
            while True:
                await watch.wait()
                if self.reconciler.off_file.exists() != (self._report.state is HostState.SUSPENDED):
                    self._due.set()

    async def _run(self) -> None:
        firewall = self.reconciler
        while True:
            assignment = self._reports.assignment
            try:
                await firewall.step(lambda: self._reports.assignment)
            except (DatapathError, OSError) as error:
                firewall.obstacle = f"failed to program the host firewall, will retry: {error}"
            self._publish(assignment)
            await self._due.wait(self._idle_seconds(assignment))

    def _idle_seconds(self, assignment: HostAssignment | None) -> float | None:
        firewall, probation = self.reconciler, self.reconciler.probation
        if probation.trial or firewall.obstacle or firewall.disk_error or firewall.is_handover_due:
            return CHECK_SECONDS
        if assignment and probation.failed and probation.is_due(assignment, probation.failed.retry_at):
            return max(probation.failed.retry_at - time.monotonic(), CHECK_SECONDS)
        return REFRESH_SECONDS if probation.confirmed else None

    def _publish(self, assignment: HostAssignment | None) -> None:
        """Report the progress with the assignment that the last step has seen."""
        probation, (state, reason) = self.reconciler.probation, self.reconciler.describe(assignment)
        trial = probation.trial or probation.failed
        if trial and trial.deadline != self._deadline[0]:
            self._deadline = trial.deadline, int((time.time() + trial.deadline - time.monotonic()) * 1e9)
        wanted, attempt = (trial.version, trial.attempt) if trial else (probation.confirmed, 0)
        if assignment:
            wanted, attempt = assignment.wanted, assignment.attempt
        deadline_ns, before = self._deadline[1] if state is HostState.PROBATION else 0, self._report
        self._report = HostReport(
            self._config.node, state, probation.confirmed, wanted, attempt, reason[:MAX_REASON_LENGTH], deadline_ns
        )
        self._reports.set_report(self._report)
        self.copies.follow(self._report)
        if (before.state, before.wanted) != (state, wanted):
            self._since, detail = time.monotonic(), f"{state}: {reason}" if reason else state.value
            level = logging.WARNING if state in (HostState.ROLLED_BACK, HostState.SUSPENDED) else logging.INFO
            log.log(level, "the host firewall is now %s", detail, extra={"version": wanted})

    async def _inspect(self, request: InspectHost) -> HostFirewall:
        trial, own = self.reconciler.probation.trial, self._host.addresses.own
        response = HostFirewall(
            is_enabled=True,
            report=self._report,
            enforced=self.reconciler.enforced(),
            seconds_left=max(trial.deadline - time.monotonic(), 0.0) if trial else 0.0,
            covers_frontends=self._config.host_firewall_frontends,
            addresses=tuple(map(ip_text, sorted(own)[:MAX_LISTED])),
            guards=self.reconciler.guards,
            is_snapshot=self.reconciler.is_on_snapshot,
        )
        if not request.with_connections:
            return response
        listening, connections = await self._kernel.readers.run(read_sockets, own)
        connections.sort(key=lambda each: each.local_port not in self._config.host_ssh_ports)
        listed, omitted = tuple(connections[:MAX_LISTED]), len(connections[MAX_LISTED:])
        return replace(response, listening=tuple(listening), connections=listed, omitted_connections=omitted)


class Reports:
    """The node's exchange with the policy component. The supervisor runs the three loops."""

    def __init__(self, bus: Bus, node: NodeName) -> None:
        self.assigned = Signal[[]]()
        self.error = ""
        self._bus, self._node = bus, node
        self._table = TableSubscriber(bus, HOST_ASSIGNMENTS, [node], is_optional=True)
        self._report: HostReport | None = None
        self._due = Wakeup()

    @property
    def assignment(self) -> HostAssignment | None:
        """The node's assignment. Without one, the node keeps what it enforces."""
        return self._table.rows(self._node).get(self._node)

    def set_report(self, report: HostReport) -> None:
        """Set the report that the policy component should have."""
        if report != self._report:
            self._report = report
            self._due.set()

    async def subscribe(self) -> None:
        """Follow the table, until cancelled."""
        await self._table.run()

    async def watch(self) -> None:
        """Announce each change of the assignment, until cancelled."""
        async for _ in self._table.changes():
            self.assigned.emit()
            self._due.set()

    async def run(self) -> None:
        """Repeat the report until the assignment shows that it is stored. Never returns."""
        self._bus.on_reconnect(self._due.set)
        await self._table.wait_complete()
        backoff = Backoff(FIRST_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS)
        while True:
            await asyncio.sleep(SETTLE_SECONDS)
            report, row = self._report, self.assignment
            if report is None or (row.reported == report.checksum if row else report.state is HostState.OPEN):
                self.error = ""
                backoff.reset()
                await self._due.wait()
                continue
            try:
                await self._bus.call(POLICY_HOST_REPORT, report)
                self.error = ""
            except (Refused, Unavailable) as error:
                self.error = f"failed to report the state of the host firewall, will retry: {error}"
            await self._due.wait(backoff.next_seconds())
