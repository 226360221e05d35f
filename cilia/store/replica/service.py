"""Runs one replica of a control-plane component that stores its state in etcd.

It supervises the component's own background tasks together with the common ones: request handling,
table publishing, leader election and health checks.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Any, Final

from nats.aio.msg import Msg

from cilia.bus import Bus
from cilia.bus.rpc.calls import Calls, serve, serve_alone
from cilia.bus.rpc.discovery import DiscoveryResponder
from cilia.bus.rpc.reports import BUILD, report_calls
from cilia.bus.rpc.settings import RunningSettings
from cilia.contracts.builds import BuildGroup
from cilia.contracts.calls import Call
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty, OwnCertificate
from cilia.contracts.principals import Role
from cilia.contracts.replicas import PROCESS_CERTIFICATE, REPLICA_STATUS, ReplicaStatus
from cilia.runtime.concurrency.lease_timing import wait_for_tick
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.diagnostics.health import serve_health
from cilia.runtime.diagnostics.metrics import Metrics, add_process_metrics
from cilia.runtime.diagnostics.telemetry import open_telemetry
from cilia.runtime.errors import Unavailable
from cilia.runtime.net.tls import own_certificate
from cilia.runtime.process.hosting import report_started
from cilia.runtime.process.lifecycle import Loop, supervise
from cilia.store.kvstore.election import always_eligible
from cilia.store.replica.barrier import Recovering
from cilia.store.replica.config import PER_REPLICA_SETTINGS
from cilia.store.replica.leadership import publish_while_elected, run_while_elected
from cilia.store.replica.resources import HealthChecks, Resources
from cilia.store.replica.saving import SaveWaiter
from cilia.store.replica.unreadable import Unreadable, register_unreadable
from cilia.table.beacons import IDLE_BEACON_SECONDS
from cilia.table.changelog import Changelog
from cilia.table.publisher import TablePublisher

RESTORE_CHECK_SECONDS: Final = 0.5
log = logging.getLogger(__name__)

CHECK_SECONDS: Final = 0.5
LEADER_SECONDS: Final = 1.5 * IDLE_BEACON_SECONDS
"""Time after a beacon for which its sender is assumed to serve requests."""


@dataclass(frozen=True, kw_only=True)
class Replica:
    """A replica of a component that writes tables.

    Attributes:
        publishers: The publishers of the component's tables.
        calls: Request handlers. They are served once ``ready`` is set, when the cache is loaded.
        loops: The component's own loops, including its informer.
        leader_loops: The loops that run only while this replica leads, and so has its cache loaded.
        ailment: Returns why the replica is degraded, apart from etcd and the bus; empty if healthy.
        unreadable: Keys in etcd whose values cannot be decoded; None without an informer.
        agent_builds: Returns the builds that the agents run; only ipam knows them.
        warnings: Returns the warnings for ``cilia status``.
        withheld: The calls that agents must not use during a recovery.
        awaited: Returns the sources that a recovery waits for; only ipam knows them.
        expects_hubble: The installation includes hubble; only the operator knows that.
        can_share_rules: The replica can publish resolved policy in the shared form.
    """

    resources: Resources
    publishers: Sequence[TablePublisher[Any, Any]]
    calls: Calls
    loops: Mapping[str, Loop]
    ready: asyncio.Event
    metrics: Metrics
    ailment: Callable[[], str] = always_eligible
    unreadable: Unreadable | None = None
    agent_builds: Callable[[], tuple[BuildGroup, ...]] = tuple
    warnings: Callable[[], tuple[str, ...]] = tuple
    withheld: tuple[Call[Any, Any], ...] = ()
    awaited: Callable[[], dict[str, str]] = dict
    leader_loops: Mapping[str, Loop] = field(default_factory=dict)
    expects_hubble: bool = False
    can_share_rules: bool = False

    async def run(self) -> None:
        """Run all loops until the stop event is set."""
        service, telemetry = self.resources.service, self.resources.config.telemetry
        election = self.resources.election
        for publisher in self.publishers:
            publisher.guard(self.resources.mirror.barrier)
            self.metrics.count("publisher", publisher.counters, table=publisher.name)
        self.metrics.gauge("leading", "1 while this replica is the leader of its component", lambda: election.leading)
        add_process_metrics(self.metrics)
        if self.unreadable is not None:
            register_unreadable(self.metrics, self.unreadable)
        tables = {name: loop for publisher in self.publishers for name, loop in publisher.loops().items()}
        report_started(self.metrics, self._degraded_reason)
        with open_telemetry(telemetry, service, self.metrics, self.resources.config.replica):
            await supervise(
                {
                    **self.loops,
                    **{name: partial(run_while_elected, election, loop) for name, loop in self.leader_loops.items()},
                    "requests": self._serve_calls,
                    "withdrawal": self._withdraw_while_cut_off,
                    "own calls": self._serve_own_calls,
                    "discovery": self._serve_discovery,
                    **tables,
                    "election": election.run,
                    "leadership": lambda: publish_while_elected(election, self.publishers),
                    "vitals": self.resources.checks.run,
                    "expectations": self._check_for_restore,
                    "health": lambda: serve_health(
                        telemetry.listen, self.metrics, self._degraded_reason, tls=telemetry
                    ),
                },
                stop=self.resources.stop,
            )

    async def _serve_calls(self) -> None:
        await self.ready.wait()
        resources = self.resources
        calls: Calls = {**PROCESS_CERTIFICATE.handled_by(self._certificate), **self.calls}
        if waiter := self._save_waiter():
            calls = waiter.guard_calls(calls)
        concurrency, stalls = resources.config.concurrency, resources.checks.bus
        await serve(resources.bus, resources.service, calls, concurrency=concurrency, pauses=stalls, admit=self._admit)

    async def _withdraw_while_cut_off(self) -> None:
        if not self.publishers:  # nothing shows whether another replica reaches etcd
            await asyncio.Event().wait()
        await self.ready.wait()
        await withdraw_while_cut_off(self.resources.bus, self.resources.checks, self.publishers[0].changelog)

    def _save_waiter(self) -> SaveWaiter | None:
        resources, config = self.resources, self.resources.config
        if config.etcd.servers_file is None:  # no manager runs
            return None
        return SaveWaiter(resources.etcd, Keys(config.cluster), resources.service, resources.mirror.barrier)

    async def _admit(self, call: str, request: Msg) -> None:
        barrier = self.resources.mirror.barrier
        await barrier.verify(request)
        if any(each.name == call for each in self.withheld) and barrier.withholds(request):
            raise Recovering

    async def _certificate(self, _: Empty) -> OwnCertificate:
        return own_certificate(self.resources.config.nats.credentials)

    async def _serve_own_calls(self) -> None:
        resources, replica = self.resources, self.resources.config.replica
        settings = RunningSettings(replica, resources.config, own=PER_REPLICA_SETTINGS)
        reports = report_calls(replica, settings, self.metrics)
        calls: Calls = {**REPLICA_STATUS.handled_by(self._status), **settings.calls(), **reports}
        await serve_alone(resources.bus, resources.service, calls, pauses=resources.checks.bus)

    async def _serve_discovery(self) -> None:
        resources, config = self.resources, self.resources.config
        await DiscoveryResponder(resources.bus, resources.service, cluster=config.cluster, replica=config.replica).run()

    async def _status(self, _: Empty) -> ReplicaStatus:
        config, election = self.resources.config, self.resources.election
        querying = asyncio.gather(self.resources.etcd.members(config.etcd), self.resources.mirror.has_lost_data())
        if (waiter := self._save_waiter()) and self.resources.service == Role.IPAM:
            (members, is_recovering), unsaved = await asyncio.gather(querying, waiter.warnings())
        else:
            (members, is_recovering), unsaved = await querying, ()
        return ReplicaStatus(
            config.replica,
            election.leading,
            self._degraded_reason(),
            config.current_replicas(),
            members,
            self.unreadable.sample() if self.unreadable else (),
            BUILD,
            self.agent_builds() if election.leading else (),
            (*self.warnings(), *unsaved, *config.telemetry.tls_warnings()),
            is_recovering=is_recovering,
            awaited=self.awaited() if election.leading else {},
            expects_hubble=self.expects_hubble,
            can_share_rules=self.can_share_rules,
        )

    async def _check_for_restore(self) -> None:
        """Check etcd for a restore when a subscriber requests a sequence that this replica
        lacks.
        """
        resources, behind = self.resources, Wakeup()
        for publisher in self.publishers:
            publisher.on_behind(behind.set)
        while True:
            await behind.wait()
            for publisher in self.publishers:
                if publisher.changelog.expected > publisher.changelog.sequence:
                    resources.mirror.expect(publisher.changelog.expected)
            if resources.checks.bus.timing.is_relaxed():
                with suppress(Unavailable):  # a write wakes the mirror before its next probe
                    await resources.etcd.put(Keys(resources.config.cluster).progress(resources.service), b"")
            await asyncio.sleep(RESTORE_CHECK_SECONDS)

    def _degraded_reason(self) -> str:
        if not self.ready.is_set():
            return "loading its state from etcd"
        if reason := self.resources.checks.degraded_reason():
            return reason if self.resources.bus.connected else f"{reason} ({self.resources.bus.problem})"
        return self.ailment()


async def withdraw_while_cut_off(bus: Bus, checks: HealthChecks, changelog: Changelog[Any, Any]) -> None:
    """Leave and rejoin the queue groups, until cancelled.

    NATS would otherwise keep giving it its share, which it cannot answer. A leader's beacon proves
    that another replica reaches etcd. If etcd is down there is no leader, so the replicas go on
    serving what they have in memory.

    Args:
        changelog: That of a table for which the component's leader always sends beacons.
    """
    clock, beacon_at = asyncio.get_running_loop().time, -inf

    def is_cut_off() -> bool:
        return checks.is_etcd_silent() and not changelog.leading

    async def deliver(_: Msg) -> None:
        nonlocal beacon_at
        beacon_at = clock()
        if not bus.is_withdrawn:
            log.warning("etcd responds only to other replicas; leaving the requests to them")
            bus.set_withdrawn(True)

    while True:
        if is_cut_off():
            async with bus.subscribed(bus.subjects.beacon(changelog.table), deliver):
                while is_cut_off():
                    if clock() - beacon_at > LEADER_SECONDS:
                        bus.set_withdrawn(False)
                    await wait_for_tick(CHECK_SECONDS)
            bus.set_withdrawn(False)
        await wait_for_tick(CHECK_SECONDS)
