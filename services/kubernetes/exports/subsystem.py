"""Keeps CiliumEndpoints, CiliumIdentities and CiliumNodes in sync with Cilia's state, if enabled.

Only the leader writes, and only once it has fully loaded both Cilia's state and the Kubernetes
objects. Every replica watches the existing objects, so a new leader writes only differences.
"""

import asyncio
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from typing import Any, Final

from cilia.bus import Bus
from cilia.contracts import tables
from cilia.contracts.names import node_name
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.process.lifecycle import Loop
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import CILIUM_ENDPOINTS, CILIUM_IDENTITIES, CILIUM_NODES
from services.kubernetes.api.store import Store
from services.kubernetes.config import Config
from services.kubernetes.exports.desired import (
    Body,
    endpoint_key,
    endpoint_object,
    identity_key,
    identity_object,
    node_object,
    read_exported,
)
from services.kubernetes.exports.kind import KindExporter, RateLimiter, RowPending
from services.kubernetes.node import Node
from services.kubernetes.tables import TableStore
from services.kubernetes.term import Term
from services.kubernetes.watches import Watches
from services.kubernetes.workloads.pods import Pod
from services.kubernetes.workqueue import WorkQueue

WORKERS: Final = 4
"""Workers per kind. Equal numbers give each kind a fair share of the write rate."""
MAX_BACKOFF_SECONDS: Final = 30.0


class Exports:
    """Every replica mirrors the tables (``loops``), and the leader writes the objects (``keep``).

    Args:
        members: The registered nodes that are Kubernetes Nodes.
    """

    def __init__(
        self,
        bus: Bus,
        watches: Watches,
        config: Config,
        *,
        pods: Reflector[Pod],
        nodes: Reflector[Node],
        members: TableStore[Any, tables.Node],
    ) -> None:
        self._pods, self._nodes, self._members = pods, nodes, members
        self._per_second = config.exports_per_second
        self._endpoints = TableStore(bus, tables.ENDPOINTS, endpoint_key)
        self._identities = TableStore(bus, tables.IDENTITIES, identity_key)
        self._exports = (
            KindExporter(watches.watch(CILIUM_ENDPOINTS, read_exported), self._desired_endpoint),
            KindExporter(watches.watch(CILIUM_IDENTITIES, read_exported), self._desired_identity),
            KindExporter(watches.watch(CILIUM_NODES, read_exported), self._desired_node),
        )

    def loops(self) -> dict[str, Loop]:
        """Return the loops to supervise."""
        return {"exported endpoints": self._endpoints.run, "exported identities": self._identities.run}

    async def reconcile(self, term: Term) -> None:
        """Reconcile the exported objects until cancelled."""
        present = [each.present for each in self._exports]
        listed = (self._pods.complete, self._nodes.complete, *(each.complete for each in present))
        for complete in (*listed, self._members.complete, self._endpoints.complete, self._identities.complete):
            await complete.wait()
        rate = RateLimiter(self._per_second)
        endpoints, identities, nodes = queues = [
            WorkQueue(
                each.present.resource.kind,
                partial(each.reconcile, term.api, rate),
                max_delay_seconds=MAX_BACKOFF_SECONDS,
            )
            for each in self._exports
        ]
        causes: tuple[tuple[Store[Any], Callable[[str], None]], ...] = (
            *((each, queue.add) for each, queue in zip(present, queues, strict=True)),
            (self._pods, endpoints.add),
            (self._endpoints, lambda key: endpoints.add(key.partition("/")[2])),
            (self._identities, identities.add),
            (self._nodes, nodes.add),
            (self._members, partial(self._on_node_change, {}, nodes, endpoints)),
        )
        with ExitStack() as stack:
            time_slice = TimeSlice()  # queueing a million keys without yielding would let the lease expire
            for store, changed in causes:
                stack.enter_context(store.subscribe(changed, from_now=True))
                for key in store.objects:
                    changed(key)
                    await time_slice.maybe_yield()
            async with asyncio.TaskGroup() as group:
                for queue in queues:
                    group.create_task(queue.run(WORKERS))

    def _on_node_change(self, known: dict[str, tables.Node], nodes: WorkQueue, endpoints: WorkQueue, name: str) -> None:
        """Queue a node's CiliumNode, and its CiliumEndpoints if the node's address has changed."""
        before, after = known.pop(name, None), self._members.objects.get(name)
        for member in filter(None, (before, after)):
            nodes.add(member.in_kubernetes)
        if after is not None:
            known[name] = after
        if before and after and before.ipv4 != after.ipv4:
            for row in self._endpoints.rows_in(name):
                endpoints.add(f"{row.namespace}/{row.name}")

    def _desired_endpoint(self, key: str) -> Body | None:
        pod = self._pods.objects.get(key)
        row = self._endpoints.objects.get(f"{pod.node}/{key}") if pod else None
        if pod is None or row is None or pod.host_addresses:
            return None
        identity, member = self._identities.objects.get(str(row.identity)), self._members.objects.get(row.node)
        if identity is None or member is None:
            raise RowPending
        return endpoint_object(row, pod, identity, member)

    def _desired_identity(self, key: str) -> Body | None:
        row = self._identities.objects.get(key)
        return identity_object(row) if row else None

    def _desired_node(self, key: str) -> Body | None:
        node, member = self._nodes.objects.get(key), self._members.objects.get(node_name(key))
        if node is None or member is None or member.in_kubernetes != key:
            return None
        return node_object(member, node.metadata.uid, node.metadata.labels)
