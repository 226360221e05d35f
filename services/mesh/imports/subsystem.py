"""Runs one task for each connected cluster, which copies its shared state into the local etcd.

Only the leader runs these tasks. A task restarts when its cluster's connection settings are
rewritten. All tasks restart when the local etcd is restored from a backup, and then import the lost
records again.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from ipaddress import ip_address
from typing import Final

from cilia.contracts.ids import history_of
from cilia.contracts.keys import Keys
from cilia.contracts.mesh_service import RemoteReport
from cilia.contracts.tables import Node
from cilia.runtime.concurrency.cancellation import cancel_all
from cilia.runtime.concurrency.notify import finishes_within
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.store.kvstore import Compare, Etcd, Txn, absent, unchanged
from cilia.store.replica.vault import Vault
from services.mesh.cache import Connection, MeshCache
from services.mesh.config import Config
from services.mesh.imports.admission import NodeAddresses
from services.mesh.imports.bounds import ImportBounds
from services.mesh.imports.dial import Dial, Dialler
from services.mesh.imports.importer import Importer, SharedResources
from services.mesh.imports.metrics import Counters, register_import_metrics
from services.mesh.imports.networks import parse_canonical_ip
from services.mesh.imports.remote_gateways import RemoteGateways
from services.mesh.imports.store import Store
from services.mesh.removal import imported_prefixes, remove_remote

POLL_SECONDS: Final = 0.25


@dataclass(slots=True)
class _Import:
    connection: Connection
    importer: Importer
    task: "asyncio.Task[None] | None" = None


class Imports:
    """Manages the importers of all connected clusters.

    Args:
        leader_fence: The etcd condition that this replica is the leader.
        dial: Returns the function that connects, given a connection's default dialler.
    """

    def __init__(
        self,
        *,
        etcd: Etcd,
        keys: Keys,
        config: Config,
        cache: MeshCache,
        leader_fence: Compare,
        dial: Callable[[Dialler], Dial] = lambda dialler: dialler,
        vault: Vault | None = None,
    ) -> None:
        self._vault = vault
        self._etcd = etcd
        self._keys = keys
        self._cache = cache
        self._leader_fence = leader_fence
        self.gateways = RemoteGateways(etcd, keys, cache)
        self._resources = SharedResources(config, NodeAddresses(self._recheck_address), dial, self.gateways)
        self._imports: dict[str, _Import] = {}
        self._counters: dict[str, Counters] = {}

    def reports(self) -> tuple[RemoteReport, ...]:
        """Return the status of each remote cluster. Only the leader has any."""
        return tuple(each.importer.report() for _, each in sorted(self._imports.items()))

    def is_synced(self, name: str, history: int) -> bool:
        """Return True if a cluster's complete export was stored in a history of the local etcd."""
        found = self._imports.get(name)
        return found is not None and history_of(found.connection.revision) == history and found.importer.is_synced

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the metrics of all remote clusters."""
        register_import_metrics(metrics, self.reports, self._counters)

    async def run(self) -> None:
        """Import until cancelled.

        Raises:
            Unavailable: The local etcd does not respond to a read.
        """
        cache, seen = self._cache, None
        pruned_for: set[object] | None = None
        try:
            while True:
                state = (dict(cache.remotes), cache.membership, tuple(cache.nodes.values()), self._etcd.history)
                if state != seen:
                    seen = state
                    await self._reconcile_importers(state[0])
                    owners = {self._etcd.history, *state[0]}
                    if pruned_for is None or pruned_for - owners:
                        await self._prune()
                    pruned_for = owners
                    continue
                for each in self._imports.values():
                    if each.task is not None and each.task.done():
                        await each.task
                await finishes_within(POLL_SECONDS, cache.changed.wait())
        finally:
            ended, self._imports = self._imports, {}
            self._counters.clear()
            try:
                await cancel_all(*(each.task for each in ended.values() if each.task))
            finally:
                for each in ended.values():
                    each.importer.close()

    async def _reconcile_importers(self, connections: dict[str, Connection]) -> None:
        """Run one importer per connection. New ones start after all have claimed their nodes."""
        nodes, ours = tuple(self._cache.nodes.values()), self._cache.membership
        self._resources.addresses.set_local(frozenset(_addresses(nodes)))
        for name in sorted(self._imports.keys() - connections.keys()):
            await self._replace_importer(name, None)
        for name, connection in sorted(connections.items()):
            blocks = (block for node in nodes for block in node.pod_cidrs)
            bounds, previous = ImportBounds.of(connection.remote.membership, ours, blocks), self._imports.get(name)
            if previous is None or (previous.connection, previous.importer.bounds) != (connection, bounds):
                await self._replace_importer(name, _Import(connection, self._create_importer(name, connection, bounds)))
        for name, each in self._imports.items():
            each.task = each.task or asyncio.create_task(each.importer.run(), name=f"import of {name}")

    def _create_importer(self, name: str, connection: Connection, bounds: ImportBounds) -> Importer:
        conditions = self._leader_fence, unchanged(self._keys.remotes + name, connection.revision)
        store = Store(self._etcd, self._keys, name, conditions, self._vault)
        counters = self._counters.setdefault(name, Counters())
        return Importer(connection.remote, bounds, store=store, commons=self._resources, counters=counters)

    async def _replace_importer(self, name: str, successor: _Import | None) -> None:
        """Stop an importer. Its successor claims the node addresses before they are released."""
        previous = self._imports.get(name)
        if previous is not None and previous.task is not None:
            await cancel_all(previous.task)
        if successor is None:
            del self._imports[name], self._counters[name]
        else:
            self._imports[name] = successor
        try:
            if successor is not None:
                await successor.importer.open()
        finally:
            if previous is not None:
                previous.importer.close()

    async def _prune(self) -> None:
        """Delete the data of clusters that are not connected. An etcd restore can leave such
        data.
        """
        keys, names = self._keys, set[str]()
        for prefix in imported_prefixes(keys):
            names.update(await self._etcd.children(prefix, set(self._imports)))
        for prefix in (keys.standings, keys.secrets, keys.remote_gateways):
            records, _ = await self._etcd.range(prefix, keys_only=True)
            names.update(record.key.removeprefix(prefix) for record in records)
        for name in sorted(names - self._imports.keys()):
            await self._etcd.txn(Txn((self._leader_fence, absent(keys.remotes + name)), remove_remote(keys, name)))

    def _recheck_address(self, address: int) -> None:
        for each in self._imports.values():
            each.importer.recheck_address(address)


def _addresses(nodes: Iterable[Node]) -> Iterator[int]:
    for node in nodes:
        for address in filter(None, (node.ipv4, node.ipv6, *node.addresses)):
            with suppress(ValueError):  # no accepted remote row can have such an address
                yield parse_canonical_ip(str(ip_address(address)) if ":" in address else address)
