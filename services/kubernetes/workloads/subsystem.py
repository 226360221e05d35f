"""Publishes Kubernetes pods and Nodes to the agents, as the tables ``workloads`` and ``machines``.

Agents therefore need no connection to the API server. Only the leader publishes.
"""

import asyncio
from collections.abc import Iterable, Iterator, Mapping
from contextlib import nullcontext
from functools import partial
from itertools import islice
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from cilia.bus import Bus
from cilia.contracts.ids import NodeName
from cilia.contracts.names import node_name
from cilia.contracts.workloads import MACHINES, WORKLOADS, Machine, Workload, WorkloadKey
from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.table.publisher import TablePublisher
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import NAMESPACES, PODS
from services.kubernetes.cilium_node import CiliumNode
from services.kubernetes.node import Node
from services.kubernetes.node_configs import NodeConfigs
from services.kubernetes.term import Term
from services.kubernetes.watches import Watches
from services.kubernetes.workloads.pods import read_namespace, read_pod
from services.kubernetes.workloads.rows import Rows

K = TypeVar("K")
V = TypeVar("V")

BATCH_SIZE: Final = 500
"""The number of pods or nodes that are processed before yielding to the event loop."""


class Workloads:
    """Every replica keeps the rows up to date (``derive``), and the leader publishes them."""

    def __init__(
        self,
        bus: Bus,
        watches: Watches,
        nodes: Reflector[Node],
        metrics: Metrics,
        *,
        replica_namespace: str = "",
        cilium_nodes: Reflector[CiliumNode] | None = None,
        node_configs: NodeConfigs | None = None,
    ) -> None:
        self.pods = watches.watch(PODS, read_pod)
        self.namespaces = watches.watch(NAMESPACES, read_namespace, metadata_only=True)
        self._nodes = nodes
        self._cilium_nodes = cilium_nodes
        self._node_configs = node_configs
        self._rows = Rows(self.pods.objects, self.namespaces.objects, replica_namespace)
        self._machines: dict[str, dict[NodeName, Machine]] = {}
        self._turn = asyncio.Lock()
        self._of_pods = TablePublisher(bus, WORKLOADS, computed=self._rows.by_node, turn=self._turn)
        self._of_nodes = TablePublisher(bus, MACHINES, computed=self._machines, turn=self._turn)
        self._publishers: tuple[TablePublisher[Any, Any], ...] = (self._of_pods, self._of_nodes)
        self._wakeup = Wakeup()
        self._whole = asyncio.Event()
        for publisher in self._publishers:
            metrics.count("publisher", publisher.counters, table=publisher.name)

    async def sync_rows(self) -> None:
        """Keep the rows in sync with the API server's objects until cancelled."""
        pods, namespaces, nodes = set[str](), set[str](), set[str]()
        if self._cilium_nodes:
            await self._cilium_nodes.complete.wait()
        for each in (self.pods, self.namespaces, self._nodes):
            await each.complete.wait()
        if configs := self._node_configs:
            await configs.store.complete.wait()  # a starting agent must not get a row without its overrides
        with (
            configs.store.subscribe(partial(self._note_config, nodes), from_now=True) if configs else nullcontext(),
            self.pods.subscribe(partial(self._note, pods), from_now=True),
            self.namespaces.subscribe(partial(self._note, namespaces), from_now=True),
            self._nodes.subscribe(partial(self._note, nodes)),
            self._cilium_nodes.subscribe(partial(self._note, nodes)) if self._cilium_nodes else nullcontext(),
        ):
            backlog: Iterator[str] = iter(self.pods.objects)
            while True:
                async with self._turn:
                    # A changed pod does not wait for the backlog, because its agent may need it.
                    due = [*islice(_drain(pods), BATCH_SIZE), *(older := list(islice(backlog, BATCH_SIZE)))]
                    _commit(self._of_nodes, self._derive_machines(islice(_drain(nodes), BATCH_SIZE)))
                    _commit(self._of_pods, self._derive_pods(due))
                if not older:
                    backlog = (pod for each in _drain(namespaces) for pod in self._rows.pods_of(each))
                if older or pods or namespaces or nodes:
                    await asyncio.sleep(0)
                else:
                    self._whole.set()
                    await self._wakeup.wait()

    async def publish(self, term: Term) -> None:
        """Publish both tables in the epoch of a term, until cancelled."""
        await self._whole.wait()
        try:
            async with asyncio.TaskGroup() as group:
                for publisher in self._publishers:
                    publisher.reset({}, publisher.changelog.sequence + 1, term.revision)
                    publisher.lead()
                    for loop in publisher.loops().values():
                        group.create_task(loop())
        finally:
            for publisher in self._publishers:
                publisher.follow()

    def _note(self, changed: set[str], key: str) -> None:
        changed.add(key)
        self._wakeup.set()

    def _note_config(self, nodes: set[str], key: str) -> None:
        if self._node_configs and self._node_configs.counts(key):
            nodes.update(self._nodes.objects)
            self._wakeup.set()

    def _derive_pods(self, pods: Iterable[str]) -> dict[WorkloadKey, Workload | None]:
        rows: dict[WorkloadKey, Workload | None] = {}
        for pod in pods:
            rows |= self._rows.update_pod(pod)
        return rows

    def _derive_machines(self, nodes: Iterable[str]) -> dict[NodeName, Machine | None]:
        rows: dict[NodeName, Machine | None] = {}
        selection = None
        for key in nodes:
            found, name = self._nodes.objects.get(key), node_name(key)
            before = self._machines.pop(name, {}).get(name)
            row = (
                None
                if found is None
                else Machine(tuple(sorted(found.metadata.labels.items())), found.spec.pod_cidrs, key)
            )
            if row and self._cilium_nodes and (known := self._cilium_nodes.objects.get(key)):
                row = replace(row, cilium_cidrs=known.spec.ipam.pod_cidrs)
            if found and row and self._node_configs:
                selection = selection or self._node_configs.snapshot()
                row = replace(row, overrides=selection.overrides_of(found.metadata.labels))
            if row is not None:
                self._machines[name] = {name: row}
            if row != before:
                rows[name] = row
        return rows


def _drain(keys: set[str]) -> Iterator[str]:
    while keys:
        yield keys.pop()


def _commit(publisher: TablePublisher[K, V], rows: Mapping[K, V | None]) -> None:
    """Commit changed rows to a table's changelog. Only the leader needs a changelog."""
    if rows and publisher.changelog.leading:
        upserts = {key: row for key, row in rows.items() if row is not None}
        publisher.commit(publisher.changelog.sequence + 1, upserts, [key for key in rows if key not in upserts])
