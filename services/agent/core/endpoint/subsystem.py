"""Endpoint subsystem: connects local pods, saves their state to disk, and publishes them to the
cluster.
"""

import asyncio
import logging
import random
from collections.abc import Callable, Collection, Iterable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final, Self

from cilia.abi import maps
from cilia.abi.structs import IpcacheKey
from cilia.contracts.agent import LoopName, LoopStatus
from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.networks import has_isolation
from cilia.contracts.tables import Pool
from cilia.kernel.datapath.objects import LoadedObject
from cilia.runtime.concurrency.notify import Signal, Wakeup
from cilia.runtime.diagnostics.metrics import Metrics, Series
from cilia.runtime.net.netns import NoNetworkNamespace, boot_id
from cilia.runtime.netlink.requests import RTM_DELLINK
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.address import ip_to_int, pack_ip, prefix
from services.agent.base.config import Config
from services.agent.base.datapath.drift.loop import DriftCheck
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.netlink.notifications import Subject
from services.agent.base.errors import AgentError, UnknownBlock
from services.agent.base.subsystem import Subsystem
from services.agent.core.conntrack.gc import ConntrackGc
from services.agent.core.endpoint.drift import EndpointDrift, LinkDrift
from services.agent.core.endpoint.hold_map import HoldMap
from services.agent.core.endpoint.holds import TrafficHolds
from services.agent.core.endpoint.host_ends import DELETIONS, SUBJECTS, HostEndDrift
from services.agent.core.endpoint.lifecycle import EndpointLifecycle
from services.agent.core.endpoint.maps import EndpointMap
from services.agent.core.endpoint.parts import LifecycleDeps, WorkerLinks
from services.agent.core.endpoint.previous_owners import OWNERS_FILE, PreviousOwners
from services.agent.core.endpoint.publication import EndpointPublisher
from services.agent.core.endpoint.records import PodRecords
from services.agent.core.endpoint.removals import RemovalQueue
from services.agent.core.endpoint.republication import OwnRows, Republisher
from services.agent.core.endpoint.stages import RestoreAction, choose_restore_action, host_interface
from services.agent.core.endpoint.store import LAST_ID, Endpoints, Pod
from services.agent.core.endpoint.veth import PodLinks
from services.agent.core.ipcache.subsystem import IpcacheSubsystem
from services.agent.core.node.subsystem import NodeSubsystem
from services.agent.core.policy.reconciler import PolicyReconciler

DEBOUNCE_SECONDS: Final = 0.1
log = logging.getLogger(__name__)


class LinkWatch:
    """Triggers the check of pod links. The supervisor runs ``run`` and ``watch_host_ends``.

    Attributes:
        damaged: Emitted before the host's ends are checked.
    """

    def __init__(self, kernel: Kernel, endpoints: Endpoints) -> None:
        self.host_ends = HostEndDrift(endpoints, kernel.links.run)
        self.damaged = Signal[[]]()
        self._kernel = kernel
        self._notifications = kernel.monitor(Subject.LINKS, RTM_DELLINK)
        self._gone = Wakeup()

    def close(self) -> None:
        """Close the netlink socket."""
        self._notifications.close()

    async def wait_for_change(self, seconds: float) -> None:
        """Wait for ``seconds``, or until a device or a part of its configuration is deleted."""
        await self._gone.wait(seconds)
        if self.host_ends.is_due:
            await asyncio.sleep(DEBOUNCE_SECONDS)
            self.damaged.emit()

    async def run(self) -> None:
        """Receive notifications about deleted devices until cancelled."""
        await self._notifications.watch(self._gone.set)

    async def watch_host_ends(self) -> None:
        """Receive notifications about deleted routes, neighbours and qdiscs until cancelled."""
        with self._kernel.monitor(SUBJECTS, DELETIONS, self.host_ends.ignores) as notifications:
            self._record_damage()  # for changes while no agent ran
            await notifications.watch(self._record_damage)

    def _record_damage(self) -> None:
        self.host_ends.is_due = True
        self._gone.set()


class PodStore:
    """The node's pods, on disk and in memory. Opened before the subsystems that use them."""

    def __init__(self, config: Config) -> None:
        self.records = PodRecords(Path(config.state_directory) / "endpoints")
        # Start at a random ID, because conntrack and NAT entries of pods that a previous agent
        # removed may still count against the quotas of their IDs.
        self.endpoints = Endpoints(self.records.load(), last_id=random.randint(1, LAST_ID))

    def gateways(self) -> set[int]:
        """Return the pods' gateway addresses as 128-bit integers."""
        return {ip_to_int(gateway) for pod in self.endpoints for _, gateway in pod.gateways}

    def count(self, identities: Collection[Identity]) -> int:
        """Return how many pods have one of some identities."""
        return sum(pod.identity in identities for pod in self.endpoints)


class EndpointSubsystem(Subsystem):
    """The node's endpoints."""

    def __init__(
        self,
        store: PodStore,
        policy: PolicyReconciler,
        lifecycle: EndpointLifecycle,
        links: PodLinks,
        rows: EndpointPublisher,
        table: EndpointMap,
        republication: Republisher,
        link_watch: LinkWatch,
        holds: TrafficHolds,
    ) -> None:
        self.endpoints = store.endpoints
        self._records = store.records
        self.table = self.own(table)
        self._policy = policy
        self.links = self.own(links)
        self._rows = rows
        self.lifecycle = lifecycle
        self.removals = RemovalQueue(lifecycle.finish_removal)
        self._republication = republication
        self.link_watch = self.own(link_watch)
        self.holds = self.own(holds)
        self.endpoints.changing.subscribe(self._require_isolation)
        for pod in self.endpoints:
            self._require_isolation(None, pod)

    @classmethod
    async def open(
        cls,
        config: Config,
        kernel: Kernel,
        store: PodStore,
        node: NodeSubsystem,
        policy: PolicyReconciler,
        ipcache: IpcacheSubsystem,
        conntrack: ConntrackGc,
    ) -> Self:
        """Open the subsystem, and restore the recorded endpoints."""
        with ExitStack() as opened:
            links = await kernel.links.run(PodLinks, kernel.blocks)
            opened.callback(links.close)
            table = EndpointMap(kernel.objects, ipcache.revisions)
            opened.callback(table.close)
            node.pools_changed.subscribe(partial(write_pools, kernel.objects, ipcache.revisions.invalidate_verdicts))
            rows = EndpointPublisher(node.bus, config.node, with_names=config.names.enabled)
            holds = TrafficHolds(
                node.bus,
                config.node,
                table=HoldMap(kernel.objects),
                previous=PreviousOwners(Path(config.state_directory) / OWNERS_FILE),
                endpoints=store.endpoints,
                nodes=node.tables.nodes,
                renew_flows=table.renew,
                wait_for_policies=policy.wait_revision,
                caution_of=lambda identity: node.tables.resolved.caution(str(identity)),
            )
            opened.callback(holds.close)
            parts = LifecycleDeps(
                endpoints=store.endpoints,
                records=store.records,
                pool=node.pool,
                links=WorkerLinks(links, kernel.links),
                table=table,
                ipcache=ipcache.reconciler,
                policy=policy,
                publisher=rows,
                holds=holds,
                registrar=node.registration,
                renew_flows=table.renew,
                purge_flows=conntrack.purge,
                mtu_bytes=lambda: kernel.devices.mtu_bytes,
            )
            lifecycle = EndpointLifecycle(parts)
            own_rows = OwnRows(node.tables.endpoints, config.node)
            republication = Republisher(parts, lifecycle, own_rows, config.node, with_names=config.names.enabled)
            link_watch = LinkWatch(kernel, store.endpoints)
            opened.callback(link_watch.close)
            subsystem = cls(store, policy, lifecycle, links, rows, table, republication, link_watch, holds)
            node.gateways.write(gateways := store.gateways())
            ipcache.reconciler.set_pod_gateways(gateways)
            await restore(parts, lifecycle)
            opened.pop_all()
        subsystem._subscribe(kernel, node)
        return subsystem

    def _subscribe(self, kernel: Kernel, node: NodeSubsystem) -> None:
        node.comparison_due.subscribe(self._republication.compare)
        kernel.check_programs_on("pods", self.endpoints.devices)
        kernel.drift_checks.add("endpoints", EndpointDrift(self.table, kernel.readers.run).check_drift)
        kernel.drift_checks.add("holds", self.holds.check_drift)
        links = LinkDrift(self.endpoints, self.lifecycle.recover, kernel.readers.run)
        checks: dict[str, DriftCheck] = {
            "links of endpoints": links.check_drift,
            "routes of endpoints": self.link_watch.host_ends.check_drift,
        }
        kernel.drift_checks.add_loop("link", checks, self.link_watch.wait_for_change)

    def _require_isolation(self, _previous: Pod | None, pod: Pod) -> None:
        if pod.identity and not pod.disconnecting:
            others = (each for each in self.endpoints.with_identity(pod.identity) if each.id != pod.id)
            is_required = any(each.membership and has_isolation(each.labels) for each in others)
            self._policy.set_isolation(pod.identity, is_required=is_required or has_isolation(pod.labels))

    def unaware(self, identity: Identity) -> tuple[NodeName, ...] | None:
        """Return the nodes that did not apply an identity in time; None if all did."""
        return self._rows.unaware.get(identity)

    def is_published(self) -> bool:
        """Return True if the rows have been made to match the pods since the last registration."""
        return self._republication.is_done and not self._rows.pending

    def count_ready(self) -> int:
        """Return the number of endpoints whose policy is enforced."""
        return sum(not pod.disconnecting and self._policy.is_enforced(pod.identity) for pod in self.endpoints)

    def loops(self) -> dict[str, Loop]:
        """Return the loops that maintain rows, links and records."""
        return {
            "withdrawals": self._rows.run,
            "removals": self.removals.run,
            "publications": self._republication.run,
            "own rows": self._republication.watch,
            "link notices": self.link_watch.run,
            "pod route notices": self.link_watch.watch_host_ends,
            "holds": self.holds.run,
            "records": self._records.run,
        }

    def statuses(self) -> Iterable[LoopStatus]:
        """Return how many rows and records there are, and how many are still to be written."""
        pending = self._republication.pending + self._rows.pending + self.removals.pending
        records = self._records
        yield LoopStatus(LoopName.ROWS, len(self.endpoints), pending, 0)
        yield LoopStatus(
            LoopName.RECORDS,
            len(self.endpoints),
            records.pending,
            records.counters.damaged,
            records.last_error,
            is_quiet=not records.last_damage.is_recent,
        )

    def errors(self) -> Iterable[str]:
        """Return why new pods are rejected."""
        return (self._records.last_error,)

    def warnings(self) -> Iterable[str]:
        """Return which pods wait for other nodes."""
        return self.holds.warnings()

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the metrics of endpoints and corrupt records."""
        metrics.count("records", self._records.counters)
        text = "local endpoints whose traffic with some nodes waits until those nodes confirm their identity"
        metrics.gauge("endpoints_held", text, lambda: len(self.holds))
        metrics.gauges("cilium_endpoint", "local endpoints", lambda: [({}, len(self.endpoints))])
        metrics.gauges("cilium_endpoint_state", "local endpoints by state", self._count_by_state)

    def _count_by_state(self) -> Series:
        counts = {"ready": self.count_ready(), "disconnecting": sum(pod.disconnecting for pod in self.endpoints)}
        counts["waiting-to-regenerate"] = len(self.endpoints) - sum(counts.values())
        return (({"endpoint_state": state}, count) for state, count in counts.items())


def write_pools(objects: LoadedObject, invalidate: Callable[[], None], pools: Iterable[Pool]) -> None:
    """Replace the map's entries. If any has changed, ``invalidate`` the flows' verdicts."""
    listed = list(pools)
    outside = dict.fromkeys(("::/0", *(cidr for pool in listed for cidr in pool.excluded)), 0)
    values = outside | {cidr: 1 for pool in listed for cidr in pool.cidrs}
    wanted = {_key(cidr): value for cidr, value in values.items()}
    with objects.map(maps.POD_POOLS) as table:
        found = dict(table.items())
        missing = (each for each in wanted.items() if found.get(each[0]) != each[1])
        table.update_many(sorted(missing, reverse=True))  # ::/0 last, because it admits the rest
        table.delete_many(found.keys() - wanted.keys())
    if found != wanted:
        invalidate()


def _key(cidr: str) -> IpcacheKey:
    parsed = prefix(cidr)
    return IpcacheKey(parsed.length, pack_ip(parsed.address))


async def restore(parts: LifecycleDeps, lifecycle: EndpointLifecycle) -> None:
    """Keep intact endpoints, and recreate missing links.

    Remove map entries that have no record, and endpoints from before a reboot.
    """
    for endpoint in parts.records.lost:
        log.error("removing endpoint %d: all its state files are corrupt", endpoint)
        await parts.links.disconnect(host_interface(endpoint))
    stale = set(parts.table.entries)
    for pod in parts.endpoints:
        try:
            parts.pool.claim(pod.addresses)
        except UnknownBlock as error:
            log.debug("%s", error)
        connected = await _ensure_connected(pod, parts, lifecycle)
        if connected is None:
            await lifecycle.disconnect(pod)
        elif connected.identity:
            stale.difference_update(connected.address_ints)
            if _was_being_relabelled(connected, parts):
                parts.holds.resume(connected)
            lifecycle.add_to_maps(connected)
    for address in stale:
        parts.table.remove(address)
    for released in parts.pool.recently_released():  # the previous agent may have ended before its sweep
        parts.purge_flows(ip_to_int(released))


def _was_being_relabelled(pod: Pod, parts: LifecycleDeps) -> bool:
    """Return True if the kernel has another identity for a pod than its record."""
    entries = filter(None, map(parts.table.entries.get, pod.address_ints))
    return any(entry.identity != pod.identity for entry in entries)


async def _ensure_connected(pod: Pod, parts: LifecycleDeps, lifecycle: EndpointLifecycle) -> Pod | None:
    """Return a recorded pod, recreating its link if needed; None if it must be removed."""
    match choose_restore_action(pod, await parts.links.ifindex(pod.host_interface), boot_id()):
        case RestoreAction.KEEP:
            return pod
        case RestoreAction.DISCONNECT:
            return None
        case RestoreAction.CONNECT:
            try:
                pod = await lifecycle.create_link(pod)
            except (AgentError, NoNetworkNamespace) as error:
                log.warning("failed to restore endpoint %s, removing it: %s", pod.full_name, error)
                return None
            lifecycle.save_record(pod)
            return pod
