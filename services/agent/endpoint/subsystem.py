"""Endpoint subsystem: manages the records, links and published rows of local pods."""

import random
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from cilia.contracts.agent import LoopName, LoopStatus
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.diagnostics.metrics import Metrics, Series
from cilia.netlink.requests import RTM_DELLINK
from cilia.process.lifecycle import Loop
from services.agent.address import number
from services.agent.config import Config
from services.agent.drift.loop import Look
from services.agent.endpoint.drift import EndpointDrift, LinkDrift
from services.agent.endpoint.lifecycle import EndpointLifecycle
from services.agent.endpoint.link_watch import LinkWatch
from services.agent.endpoint.maps import EndpointMap
from services.agent.endpoint.parts import Parts, WorkerLinks
from services.agent.endpoint.publication import Publication
from services.agent.endpoint.records import PodRecords
from services.agent.endpoint.removals import Removals
from services.agent.endpoint.republication import OwnRows, Republication
from services.agent.endpoint.restore import restore
from services.agent.endpoint.store import LAST_ID, Endpoints
from services.agent.endpoint.veth import PodLinks
from services.agent.ipcache.subsystem import IpcacheSubsystem
from services.agent.kernel import Kernel
from services.agent.netlink.notices import Subject
from services.agent.node.subsystem import NodeSubsystem
from services.agent.policy.reconciler import PolicyReconciler
from services.agent.subsystem import Subsystem


class PodStore:
    """Records of the node's pods, and the pods in memory; opened before all that knows pods."""

    def __init__(self, config: Config) -> None:
        self.records = PodRecords(Path(config.state_directory) / "endpoints")
        # Flows and mappings of pods that a former agent removed may still be charged to their ids.
        self.endpoints = Endpoints(self.records.load(), last_id=random.randint(1, LAST_ID))

    def gateways(self) -> set[int]:
        """Return the gateways that pods have, as the maps have addresses."""
        return {number(gateway) for pod in self.endpoints for _, gateway in pod.gateways}

    def count(self, identity: Identity) -> int:
        """Return how many pods have an identity."""
        return len(self.endpoints.with_identity(identity))


class EndpointSubsystem(Subsystem):
    """The node's endpoints."""

    def __init__(
        self,
        store: PodStore,
        policy: PolicyReconciler,
        lifecycle: EndpointLifecycle,
        links: PodLinks,
        rows: Publication,
        table: EndpointMap,
        drift: EndpointDrift,
        republication: Republication,
        link_watch: LinkWatch,
    ) -> None:
        self.endpoints = store.endpoints
        self._records = store.records
        self.table = table
        self._drift = drift
        self._policy = policy
        self.links = links
        self._rows = rows
        self.lifecycle = lifecycle
        self.removals = Removals(lifecycle.finish)
        self._republication = republication
        self.link_watch = link_watch

    @classmethod
    async def open(
        cls,
        config: Config,
        kernel: Kernel,
        store: PodStore,
        node: NodeSubsystem,
        policy: PolicyReconciler,
        ipcache: IpcacheSubsystem,
        purge_flows: Callable[[int], None],
    ) -> Self:
        """Open the links in the thread that makes them, and bring kernel and records together.

        Args:
            purge_flows: Forgets the flows of an address.
        """
        with ExitStack() as opened:
            links = await kernel.links.run(PodLinks, kernel.blocks)
            opened.callback(links.close)
            table = EndpointMap(kernel.objects, ipcache.revisions)
            opened.callback(table.close)
            rows = Publication(node.bus, config.node, with_names=config.names.enabled)
            parts = Parts(
                endpoints=store.endpoints,
                records=store.records,
                pool=node.pool,
                links=WorkerLinks(links, kernel.links),
                table=table,
                ipcache=ipcache.reconciler,
                policy=policy,
                publisher=rows,
                registrar=node.registration,
                renew_flows=table.renew,
                purge_flows=purge_flows,
                mtu_bytes=lambda: kernel.devices.mtu_bytes,
            )
            drift = EndpointDrift(table, kernel.readers.run)
            lifecycle = EndpointLifecycle(parts)
            own_rows = OwnRows(node.tables.endpoints, config.node)
            republication = Republication(parts, lifecycle, own_rows, config.node, with_names=config.names.enabled)
            links_gone = kernel.notices(Subject.LINKS, RTM_DELLINK)
            link_watch = LinkWatch(LinkDrift(store.endpoints, lifecycle.recover, kernel.readers.run), links_gone)
            opened.callback(link_watch.close)
            subsystem = cls(store, policy, lifecycle, links, rows, table, drift, republication, link_watch)
            gateways = store.gateways()
            node.gateways.write(gateways)
            ipcache.reconciler.set_hosts(gateways)
            await restore(parts, lifecycle)
            opened.pop_all()
        return subsystem

    def compare(self, revision: Revision) -> None:
        """Have rows compared with pods, as of a registration."""
        self._republication.compare(revision)

    def unaware(self, identity: Identity) -> tuple[NodeName, ...] | None:
        """Return the nodes that didn't have an identity in force in time; None: all had."""
        return self._rows.unaware.get(identity)

    def ready(self) -> int:
        """Return how many endpoints have policy in force."""
        return sum(not pod.disconnecting and self._policy.in_force(pod.identity) for pod in self.endpoints)

    def loops(self) -> dict[str, Loop]:
        """Return the loops of rows, and the one that hears of links."""
        return {
            "withdrawals": self._rows.run,
            "removals": self.removals.run,
            "publications": self._republication.run,
            "own rows": self._republication.watch,
            "link notices": self.link_watch.run,
            "records": self._records.run,
        }

    def looks(self) -> dict[str, Look]:
        """Return the look at cilia_endpoints."""
        return {"endpoints": self._drift.look}

    def statuses(self) -> Iterable[LoopStatus]:
        """Return how many rows and records there are, and how many are still to be written."""
        pending = self._republication.pending + self._rows.pending + self.removals.pending
        records = self._records
        yield LoopStatus(LoopName.ROWS, len(self.endpoints), pending, 0)
        yield LoopStatus(
            LoopName.RECORDS, len(self.endpoints), records.pending, records.counters.damaged, records.last_error
        )

    def errors(self) -> Iterable[str]:
        """Return why there are no new pods."""
        return (self._records.last_error,)

    def measure(self, metrics: Metrics) -> None:
        """Show how many endpoints there are, and how many records were damaged."""
        metrics.count("records", self._records.counters)
        metrics.gauges("cilium_endpoint", "local endpoints", lambda: [({}, len(self.endpoints))])
        metrics.gauges("cilium_endpoint_state", "local endpoints by state", self._states)

    def _states(self) -> Series:
        counts = {"ready": self.ready(), "disconnecting": sum(pod.disconnecting for pod in self.endpoints)}
        counts["waiting-to-regenerate"] = len(self.endpoints) - sum(counts.values())
        return (({"endpoint_state": state}, count) for state, count in counts.items())

    def close(self) -> None:
        """Give the map and the sockets of links back; links stay."""
        self.link_watch.close()
        self.table.close()
        self.links.close()
