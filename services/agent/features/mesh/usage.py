"""Detects which remote clusters this node communicates with, so that in a large mesh it subscribes
only to their nodes.

A cluster counts as used if a policy selects its pods, if a Service has backends there, or if a
packet was dropped because one of its nodes was unknown.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence, Set
from dataclasses import dataclass
from typing import Final

from cilia.abi.enums import DropReason, Hook
from cilia.abi.structs import Event
from cilia.contracts.flow_events import Flow
from cilia.contracts.ids import Identity
from cilia.kernel.datapath.errors import MapError
from cilia.runtime.concurrency.notify import Wakeup
from services.agent.base.address import unpack_ip
from services.agent.core.balancer.directory import ServiceDirectory, ServiceView
from services.agent.core.flows.reader import FlowSignal
from services.agent.core.ipcache.peers import PeerAddresses
from services.agent.features.mesh.follower import RemoteClusterSync
from services.agent.features.mesh.subscriptions import ClusterSubscriptions

log = logging.getLogger(__name__)

RETRY_SECONDS: Final = 30.0


@dataclass(frozen=True, slots=True)
class UsageSources:
    """The parts of the agent that reveal which remote clusters the node uses."""

    peers: PeerAddresses
    services: ServiceDirectory
    sinks: FlowSignal
    """The consumers of the node's flow events."""
    ends: Callable[[], Awaitable[Set[int]]]
    """Returns the addresses in pods' flows, and the peers of the node's own sockets."""


class UsageWatcher:
    """Watches policy, Services and drops for uses of remote clusters, once the mesh is large.

    The supervisor runs ``run``.
    """

    def __init__(self, hearing: ClusterSubscriptions, follower: RemoteClusterSync, users: UsageSources) -> None:
        self._hearing = hearing
        self._follower = follower
        self._users = users
        self._listens = False
        self._grown = Wakeup()
        follower.clusters_changed.subscribe(self._check_mesh_size)

    async def run(self) -> None:
        """Unsubscribe from unused clusters whenever the mesh becomes large, until cancelled."""
        while True:
            await self._grown.wait()
            while self._hearing.has_excess:
                try:
                    ends = await self._users.ends()
                except (MapError, OSError) as error:
                    log.warning(
                        "failed to read flows to find out which remote clusters this node still uses, will retry: %s",
                        error,
                    )
                    await asyncio.sleep(RETRY_SECONDS)
                    continue
                self._hearing.use_names(map(self._follower.cluster_at, ends))
                self._hearing.drop_unused()
                self._follower.sync_subscriptions()

    def _check_mesh_size(self) -> None:
        if self._hearing.is_small:
            return
        self._grown.set()
        if self._listens:
            return
        self._listens = True
        self._users.peers.requested.subscribe(self._on_policy_peers)
        self._users.services.service_changed.subscribe(self._on_service_change)
        self._users.sinks.subscribe(self._on_flow_events)
        self._on_policy_peers(self._users.peers)
        for name in self._users.services.views.remote:
            self._on_service_change(name, None, self._users.services.views[name])

    def _on_policy_peers(self, identities: Iterable[Identity]) -> None:
        numbering = self._hearing.numbering
        if numbering and self._hearing.use_identities(identities, numbering.shift):
            self._follower.sync_subscriptions()

    def _on_service_change(self, _name: str, _before: ServiceView | None, view: ServiceView | None) -> None:
        if view and self._hearing.use_names(backend.cluster for backend in view.backends.values()):
            self._follower.sync_subscriptions()

    def _on_flow_events(self, events: Sequence[Event], _flows: Sequence[Flow]) -> None:
        """Subscribe to clusters whose traffic was dropped for an unknown node or tunnel sender."""
        missed = {event.source for event in events if event.reason == DropReason.UNKNOWN_SENDER}
        for event in events:
            if event.reason == DropReason.NO_REMOTE_NODE:
                missed.add(event.source if event.hook == Hook.FROM_OVERLAY else event.destination)
        if self._hearing.use_addresses(set(map(unpack_ip, missed))):
            self._follower.sync_subscriptions()
