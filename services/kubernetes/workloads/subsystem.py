"""Publishes the workloads and machines tables, on the leader."""

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final, TypeVar

from cilia.bus import Bus
from cilia.contracts.ids import NodeName
from cilia.contracts.names import node_name
from cilia.contracts.workloads import MACHINES, WORKLOADS, Machine, Workload, WorkloadKey
from cilia.metrics import Metrics
from cilia.notify import Wakeup
from cilia.table.publisher import TablePublisher
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import NAMESPACES, PODS
from services.kubernetes.node import Node
from services.kubernetes.term import Term
from services.kubernetes.watches import Watches
from services.kubernetes.workloads.pods import read_namespace, read_pod
from services.kubernetes.workloads.rows import Rows

K = TypeVar("K")
V = TypeVar("V")

BATCH: Final = 2000
"""Pods between two pauses."""


class Workloads:
    """Every replica keeps the rows (``derive``); the elected one has them published."""

    def __init__(self, bus: Bus, watches: Watches, nodes: Reflector[Node], metrics: Metrics) -> None:
        self.pods = watches.watch(PODS, read_pod)
        self._namespaces = watches.watch(NAMESPACES, read_namespace, metadata_only=True)
        self._nodes = nodes
        self._rows = Rows(self.pods.objects, self._namespaces.objects)
        self._machines: dict[str, dict[NodeName, Machine]] = {}
        self._turn = asyncio.Lock()
        self._of_pods = TablePublisher(bus, WORKLOADS, computed=self._rows.by_node, turn=self._turn)
        self._of_nodes = TablePublisher(bus, MACHINES, computed=self._machines, turn=self._turn)
        self._publishers: tuple[TablePublisher[Any, Any], ...] = (self._of_pods, self._of_nodes)
        self._wakeup = Wakeup()
        self._whole = asyncio.Event()
        for publisher in self._publishers:
            metrics.count("publisher", publisher.counters, table=publisher.name)

    async def derive(self) -> None:
        """Keep the rows as the API server's objects are, until cancelled."""
        pods, namespaces, nodes = set[str](), set[str](), set[str]()
        for each in (self.pods, self._namespaces, self._nodes):
            await each.complete.wait()
        with (
            self.pods.subscribe(self._noting(pods)),
            self._namespaces.subscribe(self._noting(namespaces)),
            self._nodes.subscribe(self._noting(nodes)),
        ):
            while True:
                async with self._turn:
                    while namespaces:
                        pods.update(self._rows.pods_of(namespaces.pop()))
                    _commit(self._of_nodes, self._derive_machines(nodes))
                    _commit(self._of_pods, self._derive_pods(pods))
                if not pods:
                    self._whole.set()
                await (asyncio.sleep(0) if pods else self._wakeup.wait())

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

    def _noting(self, keys: set[str]) -> Callable[[str], None]:
        return partial(_note, keys, self._wakeup)

    def _derive_pods(self, pods: set[str]) -> dict[WorkloadKey, Workload | None]:
        rows: dict[WorkloadKey, Workload | None] = {}
        for _ in range(min(len(pods), BATCH)):
            rows |= self._rows.derive(pods.pop())
        return rows

    def _derive_machines(self, nodes: set[str]) -> dict[NodeName, Machine | None]:
        rows: dict[NodeName, Machine | None] = {}
        while nodes:
            found, name = self._nodes.objects.get(key := nodes.pop()), node_name(key)
            before = self._machines.pop(name, {}).get(name)
            row = (
                None
                if found is None
                else Machine(tuple(sorted(found.metadata.labels.items())), found.spec.pod_cidrs, key)
            )
            if row is not None:
                self._machines[name] = {name: row}
            if row != before:
                rows[name] = row
        return rows


def _note(keys: set[str], wakeup: Wakeup, key: str) -> None:
    keys.add(key)
    wakeup.set()


def _commit(publisher: TablePublisher[K, V], rows: Mapping[K, V | None]) -> None:
    """Hand a table its changes; one that nobody publishes needs no log of them."""
    if rows and publisher.changelog.leading:
        upserts = {key: row for key, row in rows.items() if row is not None}
        publisher.commit(publisher.changelog.sequence + 1, upserts, [key for key in rows if key not in upserts])
