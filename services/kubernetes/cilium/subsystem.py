"""Watches Cilium's state on every replica, and runs the exchange with it on the leader."""

import asyncio
from collections.abc import Iterator
from typing import Any, Final

from cilia.bus import Bus
from cilia.contracts import tables
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty
from cilia.contracts.migration import CILIUM_ENDPOINT_SECONDS, AwaitCiliumEndpoint
from cilia.runtime.errors import Unavailable
from cilia.runtime.process.lifecycle import Loop
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import CILIUM_ENDPOINTS, CILIUM_IDENTITIES
from services.kubernetes.cilium.exports import PodExports
from services.kubernetes.cilium.imports import POLL_SECONDS, PodImports, row_key
from services.kubernetes.cilium.nodes import CiliumNodes
from services.kubernetes.cilium.objects import read_cilium_endpoint, read_cilium_identity
from services.kubernetes.cilium_node import CiliumNode
from services.kubernetes.config import Config
from services.kubernetes.exports.desired import identity_key
from services.kubernetes.node import Node
from services.kubernetes.tables import TableStore
from services.kubernetes.term import LeaderTask, Term
from services.kubernetes.watches import Watches
from services.kubernetes.workloads.subsystem import Workloads

MAX_WARNINGS: Final = 5


class BesideCilium:
    """The subsystem. It exists only with the setting ``beside_cilium``."""

    def __init__(
        self,
        bus: Bus,
        watches: Watches,
        config: Config,
        *,
        workloads: Workloads,
        nodes: Reflector[Node],
        known: Reflector[CiliumNode],
        members: TableStore[Any, tables.Node],
    ) -> None:
        self._config, self._pods, self._members = config, workloads.pods, members
        self._endpoints = watches.watch(CILIUM_ENDPOINTS, read_cilium_endpoint)
        self._numbers = watches.watch(CILIUM_IDENTITIES, read_cilium_identity)
        self._rows = TableStore(bus, tables.ENDPOINTS, row_key)
        self._identities = TableStore(bus, tables.IDENTITIES, identity_key)
        self._nodes = CiliumNodes(nodes, known, members)
        self._imports = PodImports(
            Keys(config.cluster),
            pods=workloads.pods,
            namespaces=workloads.namespaces,
            endpoints=self._endpoints,
            members=members,
            rows=self._rows,
        )
        watched = nodes, known, workloads.pods, workloads.namespaces, self._endpoints, self._numbers
        self._listed = [each.complete for each in watched]

    def loops(self) -> dict[str, Loop]:
        """Return the loops of every replica."""
        return {"endpoints beside Cilium": self._rows.run, "identities beside Cilium": self._identities.run}

    def tasks(self) -> dict[str, LeaderTask]:
        """Return the leader's work."""
        return {"Cilium's nodes": self._run_nodes, "Cilium's pods": self._run_imports, "own pods": self._run_exports}

    def warnings(self) -> Iterator[str]:
        """Describe the nodes and pods of Cilium that Cilia cannot take into account."""
        for node, reason in sorted(self._nodes.refusals.items())[:MAX_WARNINGS]:
            yield f"Cilia's pods cannot reach the pods on {node}, which runs Cilium: {reason}"
        for pod, reason in sorted(self._imports.refusals.items())[:MAX_WARNINGS]:
            yield f"Cilia's nodes do not know the labels of {pod}, whose node runs Cilium: {reason}"

    async def wait_for_sync(self, _: Term) -> None:
        """Wait until etcd has the pods of Cilium's nodes."""
        await self._wait_complete(self._members.complete)
        await self._imports.wait_for_sync()

    async def wait_exported(self, request: AwaitCiliumEndpoint) -> Empty:
        """Handle ``kubernetes.cilium-endpoint``.

        Raises:
            Unavailable: The pod has no CiliumEndpoint with its address yet.
        """
        key, deadline = (
            f"{request.namespace}/{request.name}",
            asyncio.get_running_loop().time() + CILIUM_ENDPOINT_SECONDS,
        )
        while not (found := self._endpoints.objects.get(key)) or request.address not in (found.ipv4, found.ipv6):
            if self._pods.complete.is_set() and key not in self._pods.objects:
                break  # Cilium knows only the pods of Kubernetes
            if asyncio.get_running_loop().time() > deadline:
                raise Unavailable(
                    "kubernetes", f"the CiliumEndpoint {key} is not written yet; see this component's log"
                )
            await asyncio.sleep(POLL_SECONDS / 5)
        return Empty()

    async def _wait_complete(self, *tables_needed: asyncio.Event) -> None:
        for each in (*self._listed, *tables_needed):
            await each.wait()

    async def _run_nodes(self, term: Term) -> None:
        await self._wait_complete(self._members.complete)
        await self._nodes.run(term)

    async def _run_imports(self, term: Term) -> None:
        await self._wait_complete(self._members.complete, self._rows.complete)
        await self._imports.run(term)

    async def _run_exports(self, term: Term) -> None:
        await self._wait_complete(self._members.complete, self._rows.complete, self._identities.complete)
        await PodExports(
            term,
            self._config,
            pods=self._pods,
            members=self._members,
            rows=self._rows,
            identities=self._identities,
            endpoints=self._endpoints,
            numbers=self._numbers,
        ).run()


async def without_cilium(_: AwaitCiliumEndpoint) -> Empty:
    """Handle ``kubernetes.cilium-endpoint`` after the migration, until the agents are updated."""
    return Empty()
