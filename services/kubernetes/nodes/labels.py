"""Sends each Kubernetes Node's labels to the ipam component, for use by node selectors.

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
from cilia.kvstore import Record, Reset, replicate
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.store import Store
from services.kubernetes.node import Node
from services.kubernetes.term import Term
from services.kubernetes.workqueue import WorkQueue

WORKERS: Final = 8
POLL_SECONDS: Final = 0.5
MAX_BACKOFF_SECONDS: Final = 10.0


async def wait_for_labels(keys: Keys, nodes: Reflector[Node], term: Term) -> None:
    """Wait until etcd has had the current labels of each registered Node."""
    await nodes.complete.wait()
    pending = {node_name(key): key for key in nodes.objects}
    while True:
        registered = {each.key for each in (await term.etcd.range(keys.nodes))[0] if _is_in_kubernetes(each)}
        stored = {each.key: each.value for each in (await term.etcd.range(keys.node_labels))[0]}
        for name, key in list(pending.items()):
            node = nodes.objects.get(key)
            if not node or keys.node(name) not in registered or stored.get(keys.node_labels + name) == _encode(node):
                del pending[name]
        if not pending:
            return
        await asyncio.sleep(POLL_SECONDS)


def _is_in_kubernetes(record: Record) -> bool:
    try:
        return bool(msgspec.json.decode(record.value, type=tables.Node).in_kubernetes)
    except ValueError:
        return False


def _encode(node: Node) -> bytes:
    return msgspec.json.encode(NodeLabels(node.metadata.labels), order="deterministic")


class LabelSender:
    """Keeps the stored labels equal to those of the Nodes, for one leadership term."""

    def __init__(self, term: Term, keys: Keys, nodes: Store[Node], members: Store[tables.Node]) -> None:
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
            # An older ipam removes a node without its labels.
            if stored and await self._term.etcd.get(self._keys.node(NodeName(name))) is None:
                await self._send(name, None, stored)
        elif node := self._nodes.objects.get(member.in_kubernetes):
            wanted = _encode(node)
            if stored is None or stored.value != wanted:
                await self._send(name, node.metadata.labels, stored)
        return True

    async def _send(self, name: str, labels: dict[str, str] | None, stored: Record | None) -> None:
        bus, based_on = self._term.bus, Revision(stored.mod_revision if stored else 0)
        await bus.call(IPAM_LABEL, LabelNode(NodeName(name), labels, based_on))
