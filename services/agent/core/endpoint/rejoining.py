"""Holds back the traffic of all pods while their deleted node joins the cluster again.

The other nodes learn of the node's address blocks before its pods, and the node has missed their
new pods. Deny rules would fail on both sides. ipam therefore refuses the registration until the
pods are held. The hold is a pinned map entry, so it outlasts the agent::

    hold -> register -> publish the pods -> catch up with the cluster -> confirm each pod -> release
"""

import asyncio
import logging
from collections.abc import Iterator
from typing import Final

from cilia.contracts.ids import EndpointId, Revision
from cilia.contracts.tables import ENDPOINTS, EndpointKey
from cilia.kernel.datapath.errors import MapFull
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.subsystem import Subsystem
from services.agent.core.endpoint.store import Pod
from services.agent.core.endpoint.subsystem import EndpointSubsystem
from services.agent.core.ipcache.subsystem import IpcacheSubsystem
from services.agent.core.node.subsystem import NodeSubsystem

log = logging.getLogger(__name__)

MAX_CONCURRENT: Final = 16
POLL_SECONDS: Final = 0.05
RETRY_SECONDS: Final = 1.0


class RejoiningSubsystem(Subsystem):
    """The hold of the whole node."""

    def __init__(self, node: NodeSubsystem, ipcache: IpcacheSubsystem, endpoints: EndpointSubsystem) -> None:
        self._node = node
        self._ipcache = ipcache
        self._endpoints = endpoints
        self._table = endpoints.holds.table
        self._begun = Wakeup()
        node.registration.has_unheld_pods = self._before_registration

    def loops(self) -> dict[str, Loop]:
        """Return the loop that ends each hold."""
        return {"rejoining": self._run}

    def _connected_pods(self) -> list[Pod]:
        return [pod for pod in self._endpoints.endpoints if pod.identity and not pod.disconnecting]

    def _before_registration(self, is_deleted: bool) -> bool:
        """Hold the pods of a deleted node. Return True if there are pods, and they are not held.

        An existing hold starts over, because the node may have been deleted again.
        """
        has_pods = bool(self._connected_pods())
        if self._table.holds_node or (is_deleted and has_pods):
            try:
                self._table.hold_node(is_held=True)
            except MapFull as error:
                log.error("failed to hold back the traffic of this node's pods, will retry: %s", error)
                return True
            self._ipcache.revisions.invalidate_all_flows()
            self._begun.set()
        return has_pods and not self._table.holds_node

    def warnings(self) -> Iterator[str]:
        """Yield a description of the hold, if there is one."""
        if self._table.holds_node:
            yield (
                "this node was deleted from the cluster; its pods' traffic with the pods of other nodes is dropped "
                "(peer-not-ready) until it has rejoined, which needs the ipam, identity and policy components"
            )

    async def _wait_published(self) -> Revision:
        """Return a revision at which the node is registered, and its rows match its pods."""
        registration, table = self._node.registration, self._node.tables.endpoints
        shard = ENDPOINTS.shard(EndpointKey(registration.node, EndpointId(0)))
        while True:
            await table.wait_sequence(shard, await registration.incarnation())
            listed = {key.id: row.identity for key, row in table.rows(shard).items()}
            if all(listed.get(pod.id) == pod.identity for pod in self._connected_pods()):
                return Revision(table.sequence(shard))
            await asyncio.sleep(POLL_SECONDS)

    async def _run(self) -> None:
        while True:
            await self._begun.wait()
            revision = await self._wait_published()
            await self._ipcache.catch_up(revision)
            pods = [pod.id for pod in self._connected_pods()]
            for first in range(0, len(pods), MAX_CONCURRENT):
                await asyncio.gather(*(self._confirm(each, revision) for each in pods[first : first + MAX_CONCURRENT]))
            if not self._begun.is_set:
                self._table.hold_node(is_held=False)

    async def _confirm(self, endpoint: EndpointId, revision: Revision) -> None:
        try:
            await self._endpoints.lifecycle.confirm(endpoint, revision)
        except MapFull as error:
            log.error("failed to hold back the traffic of endpoint %d, will retry: %s", endpoint, error)
            await asyncio.sleep(RETRY_SECONDS)
            self._begun.set()
