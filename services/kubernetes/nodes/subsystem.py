"""Reconciles Kubernetes Nodes with Cilia's registered nodes, on the leader.

A Node is *marked* if its taint or condition keeps pods off it (:mod:`~.marks`). A node is *stale*
if its agent has stopped sending heartbeats.

=========  ========  ============================================================================
Node       in Cilia  action
=========  ========  ============================================================================
marked     alive     poll the agent until it is ready, then remove the marks
unmarked   alive     none; the agent is not polled
any        stale     restore the taint, if ``retaint`` is set
deleted    any       unregister the node once its agent is gone, so that its blocks are free
=========  ========  ============================================================================
"""

import logging
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import Final

from cilia.bus import Bus
from cilia.contracts.agent import AGENT_STATUS, AgentState
from cilia.contracts.ids import NodeName
from cilia.contracts.ipam import IPAM_UNREGISTER, UnregisterNode
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty
from cilia.contracts.names import node_name
from cilia.contracts.tables import NODES, STALE_NODES
from cilia.runtime.errors import Refused, Unavailable
from cilia.runtime.process.lifecycle import Loop
from services.kubernetes.api.objects import Metadata
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.writer import Patch
from services.kubernetes.node import Node
from services.kubernetes.nodes.labels import LabelSender
from services.kubernetes.nodes.marks import has_network, is_tainted, with_network, with_taint, without_taint
from services.kubernetes.tables import TableStore
from services.kubernetes.term import Term
from services.kubernetes.workqueue import WorkQueue

log = logging.getLogger(__name__)

WORKERS: Final = 16
RESPONSE_SECONDS: Final = 2.0
MAX_BACKOFF_SECONDS: Final = 3.0


class Nodes:
    """Every replica mirrors the tables (``loops``), and the leader reconciles (``keep``)."""

    def __init__(self, bus: Bus, nodes: Reflector[Node], *, retaint: bool, beside_cilium: bool = False) -> None:
        self.members = TableStore(bus, NODES, lambda name, row: row.in_kubernetes and name)
        """The registered nodes that are Kubernetes Nodes."""
        self._stale = TableStore(bus, STALE_NODES, lambda name, _: name)
        self._nodes = nodes
        self._retaint, self._beside_cilium = retaint, beside_cilium

    def loops(self) -> dict[str, Loop]:
        """Return the loops to supervise."""
        return {"members": self.members.run, "stale members": self._stale.run}

    async def reconcile(self, term: Term) -> None:
        """Reconcile Kubernetes Nodes with the registered nodes until cancelled."""
        for each in (self._nodes, self.members, self._stale):
            await each.complete.wait()
        queue = WorkQueue("node", partial(self._reconcile_node, term), max_delay_seconds=MAX_BACKOFF_SECONDS)
        with (
            self._nodes.subscribe(lambda key: queue.add(node_name(key))),
            self.members.subscribe(queue.add),
            self._stale.subscribe(queue.add),
        ):
            await queue.run(WORKERS)

    async def send_labels(self, keys: Keys, term: Term, *, has_node_ipam: bool = False) -> None:
        """Send the labels of the Nodes to ipam until cancelled."""
        for each in (self._nodes, self.members):
            await each.complete.wait()
        await LabelSender(term, keys, self._nodes, self.members, has_node_ipam=has_node_ipam).run()

    async def _reconcile_node(self, term: Term, name: str) -> bool:
        if (member := self.members.objects.get(name)) is None:
            return True
        node = self._nodes.objects.get(key := member.in_kubernetes)
        if node is None:
            return await self._unregister(term, key, member.name)
        if member.runs_cilium:
            if not self._beside_cilium:  # nothing would keep its pods up to date
                await term.bus.call(IPAM_UNREGISTER, UnregisterNode(member.name))
            return True
        if member.name not in self._stale.objects:
            return await self._clear_taint(term, node, member.name)
        if self._retaint and not is_tainted(node):
            await term.api.patch(self._nodes.resource, node.metadata, with_taint(node))
            log.warning("tainted node %s because its agent has stopped sending heartbeats", key)
        return True

    async def _clear_taint(self, term: Term, node: Node, name: NodeName) -> bool:
        """Clear the taint and condition if the agent is ready, unless the Node changes
        meanwhile.
        """
        if has_network(node) and not is_tainted(node):
            return True
        status = await term.bus.call_node(name, AGENT_STATUS, Empty(), timeout=RESPONSE_SECONDS)
        if status.state is not AgentState.READY:
            return False
        resource = self._nodes.resource
        known: Metadata = node.metadata
        if not has_network(node):
            body = with_network(datetime.now(UTC))
            known = await term.api.patch(resource, known, body, of="status", way=Patch.STRATEGIC)
        if is_tainted(node):
            await term.api.patch(resource, known, without_taint(node))
        log.info("node is ready for pods", extra={"node": node.metadata.name})
        return True

    async def _unregister(self, term: Term, key: str, name: NodeName) -> bool:
        is_stale = name in self._stale.objects
        if not is_stale and await _responds(term.bus, name):
            return False
        if not (await self._nodes.is_gone(key) and term.api.leading()):
            return False
        await term.bus.call(IPAM_UNREGISTER, UnregisterNode(name, only_stale=is_stale))
        log.info("removed a node because its Kubernetes Node was deleted", extra={"node": key})
        return True


async def _responds(bus: Bus, node: NodeName) -> bool:
    with suppress(Refused, Unavailable):
        await bus.call_node(node, AGENT_STATUS.decoded_as(Empty), Empty(), timeout=RESPONSE_SECONDS)
        return True
    return False
