"""Reads the pods and nodes of remote clusters from etcd on demand."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

import msgspec

from cilia.contracts.keys import Keys
from cilia.contracts.mesh import Remote
from cilia.contracts.tables import Endpoint, Node
from cilia.model.policy.stored.directory import RemoteRows, has_address
from cilia.store.kvstore import Etcd
from cilia.store.replica.unreadable import Unreadable

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class RemoteReader:
    """Reads the rows that the mesh component has stored, and other rows that are not watched."""

    etcd: Etcd
    keys: Keys
    unreadable: Unreadable

    async def rows_for(self, names: Iterable[str]) -> RemoteRows:
        """Return the remote rows that a flow's ends may refer to. Local pod names need no read."""
        rows = RemoteRows([], [], {})
        for name in names:
            if name.count("/") == 2:
                cluster, scope, _ = name.split("/")
                rows.endpoints.extend(await self.read(f"{self.keys.remote_endpoints}{cluster}/", Endpoint, scope))
            elif "/" not in name and ("." in name or ":" in name):
                await self._read_for_address(name, rows)
        return rows

    async def _read_for_address(self, address: str, rows: RemoteRows) -> None:
        """Add the remote nodes that may have an address, and the pods of the node with its
        block.
        """
        for remote in await self.read(self.keys.remotes, Remote):
            claims = remote.membership
            if not has_address((*claims.pod_networks, *claims.node_networks), address):
                continue
            rows.pod_networks[claims.name] = claims.pod_networks
            nodes = await self.read(f"{self.keys.remote_nodes}{claims.name}/", Node)
            rows.nodes.extend(nodes)
            for node in (each for each in nodes if has_address(each.pod_cidrs, address)):
                rows.endpoints.extend(await self.read(f"{self.keys.remote_endpoints}{node.name}/", Endpoint))

    async def read(self, prefix: str, kind: type[T], word: str = "") -> Sequence[T]:
        """Decode the rows under a prefix whose value contains ``word``."""
        records, _ = await self.etcd.range(prefix)
        decode, wanted = partial(msgspec.json.decode, type=kind), word.encode()
        near = (each for each in records if wanted in each.value)
        found = (self.unreadable.guard(each.key, partial(decode, each.value), None) for each in near)
        return [row for row in found if row is not None]
