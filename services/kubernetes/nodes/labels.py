"""Sends each Kubernetes Node's labels to the ipam component, for use by node selectors.

With node IPAM, it also sends the Node's external addresses, and whether the Node is being deleted.

The leader compares the Nodes with etcd instead of remembering what it sent. A new leader therefore
resends nothing, and labels that were deleted with a node return when the node registers again.
"""

import asyncio
from typing import Final

import msgspec

from cilia.contracts import tables
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.ipam import IPAM_LABEL, LabelNode
from cilia.contracts.keys import Keys
from cilia.contracts.names import node_name
from cilia.contracts.node_labels import NodeLabels
from cilia.store.kvstore import Record, Reset, replicate
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.store import Store
from services.kubernetes.node import Node
from services.kubernetes.term import Term
from services.kubernetes.workqueue import WorkQueue

WORKERS: Final = 8
POLL_SECONDS: Final = 0.5
MAX_BACKOFF_SECONDS: Final = 10.0
AUTOSCALER_TAINT: Final = "ToBeDeletedByClusterAutoscaler"


async def wait_for_labels(keys: Keys, nodes: Reflector[Node], term: Term, *, has_node_ipam: bool = False) -> None:
    """Wait until etcd has had the current labels of each registered Node."""
    await nodes.complete.wait()
    pending = {node_name(key): key for key in nodes.objects}
    while True:
        registered = {each.key for each in (await term.etcd.range(keys.nodes))[0] if _is_in_kubernetes(each)}
        stored = {each.key: each.value for each in (await term.etcd.range(keys.node_labels))[0]}
        for name, key in list(pending.items()):
            node = nodes.objects.get(key)
            wanted = node and _encode(describe_node(node, has_node_ipam=has_node_ipam))
            if not node or keys.node(name) not in registered or stored.get(keys.node_labels + name) == wanted:
                del pending[name]
        if not pending:
            return
        await asyncio.sleep(POLL_SECONDS)


def _is_in_kubernetes(record: Record) -> bool:
    try:
        return bool(msgspec.json.decode(record.value, type=tables.Node).in_kubernetes)
    except ValueError:
        return False


def describe_node(node: Node, *, has_node_ipam: bool) -> NodeLabels:
    """Return the record to store. An ipam component from before node IPAM stores only labels."""
    if not has_node_ipam:
        return NodeLabels(node.metadata.labels)
    external = tuple(each.address for each in node.status.addresses if each.type == "ExternalIP")
    is_tainted = any(each.get("key") == AUTOSCALER_TAINT for each in node.spec.taints)
    return NodeLabels(node.metadata.labels, external, is_tainted or bool(node.metadata.deletion_timestamp))


def _encode(labels: NodeLabels) -> bytes:
    return msgspec.json.encode(labels, order="deterministic")


class LabelSender:
    """Keeps the stored labels equal to those of the Nodes, for one leadership term."""

    def __init__(
        self, term: Term, keys: Keys, nodes: Store[Node], members: Store[tables.Node], *, has_node_ipam: bool = False
    ) -> None:
        self._has_node_ipam = has_node_ipam
        self._term, self._keys, self._nodes, self._members = term, keys, nodes, members
        self._stored: Store[Record] = Store()
        self._loaded = asyncio.Event()

    async def run(self) -> None:
        """Send differences until cancelled.

        Raises:
            Unavailable: etcd does not respond at first, or was restored.
        """
        queue = WorkQueue("the labels of node", self._reconcile, max_delay_seconds=MAX_BACKOFF_SECONDS)
        with (
            self._nodes.subscribe(lambda key: queue.add(node_name(key)), from_now=True),
            self._members.subscribe(queue.add),
            self._stored.subscribe(queue.add),
        ):
            try:
                async with asyncio.TaskGroup() as group:
                    group.create_task(self._watch())
                    await self._loaded.wait()
                    await queue.run(WORKERS)
            except ExceptionGroup as errors:  # the caller retries after a plain Unavailable
                raise errors.exceptions[0] from None

    async def _watch(self) -> None:
        prefix = self._keys.node_labels
        async for step in replicate(self._term.etcd, self._keys.root, (prefix,)):
            changes: dict[str, Record | None] = dict.fromkeys(self._stored.objects if isinstance(step, Reset) else ())
            changes |= {each.key.removeprefix(prefix): None if each.removed else each.record for each in step.events}
            for name, record in changes.items():
                self._stored.put(name, record)
            self._loaded.set()

    async def _reconcile(self, name: str) -> bool:
        member, stored = self._members.objects.get(name), self._stored.objects.get(name)
        if member is None:
            # A restored backup of an early release can have labels of a removed node.
            if stored and await self._term.etcd.get(self._keys.node(NodeName(name))) is None:
                await self._send(name, None, stored)
        elif node := self._nodes.objects.get(member.in_kubernetes):
            wanted = describe_node(node, has_node_ipam=self._has_node_ipam)
            if stored is None or stored.value != _encode(wanted):
                await self._send(name, wanted, stored)
        return True

    async def _send(self, name: str, wanted: NodeLabels | None, stored: Record | None) -> None:
        bus, based_on = self._term.bus, Revision(stored.mod_revision if stored else 0)
        request = LabelNode(NodeName(name), None, based_on)
        if wanted is not None:
            request = LabelNode(NodeName(name), wanted.labels, based_on, wanted.external_ips, wanted.is_departing)
        await bus.call(IPAM_LABEL, request)
