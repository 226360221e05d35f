"""Checks that each cluster's etcd, tables and BPF maps contain exactly its own and its remotes'
state.

The expected state is read from each cluster's primary etcd keys, so it does not depend on the
exporter or the importer.
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec
from msgspec.structs import replace

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.client.session import Session
from cilia.contracts.identities import Numbering
from cilia.contracts.keys import Keys
from cilia.contracts.labels import CLUSTER, Label, Labels, from_canonical, parse_labels
from cilia.contracts.mesh import CLUSTERS, REMOTE_NODES
from cilia.contracts.services import BACKENDS, SERVICES
from cilia.contracts.tables import ENDPOINTS, IDENTITIES, Endpoint, Node
from cilia.runtime.errors import Failure
from cilia.store.kvstore import Record
from laboratory.balancing.control import Services
from laboratory.wait import NotInTime, block_until
from tests.cluster.convergence import compare, differences, read_etcd

EXPORTED = "shop"
TABLES = (CLUSTERS, REMOTE_NODES, ENDPOINTS, IDENTITIES, SERVICES, BACKENDS)


@dataclass(frozen=True)
class View:
    """A cluster's etcd, and its tables by name."""

    name: str
    records: list[Record]
    tables: Mapping[str, Mapping[Any, Any]]

    @property
    def keys(self) -> Keys:
        return Keys(self.name)

    def below(self, prefix: str) -> dict[str, bytes]:
        return {each.key.removeprefix(prefix): each.value for each in self.records if each.key.startswith(prefix)}

    def nodes(self, prefix: str) -> dict[str, Node]:
        """Return rows of nodes, without what is not exported of them."""
        rows = {key: msgspec.json.decode(value, type=Node) for key, value in self.below(prefix).items()}
        return {key: _bare(row) for key, row in rows.items()}

    def endpoints(self, prefix: str) -> dict[str, Endpoint]:
        return {key: msgspec.json.decode(value, type=Endpoint) for key, value in self.below(prefix).items()}

    def identities(self, prefix: str) -> dict[int, Labels]:
        rows = self.below(prefix).items()
        return {int(key.rpartition("/")[2]): from_canonical(value.decode()) for key, value in rows}


def imported(cluster: LocalCluster, remote: str) -> dict[str, Record]:
    """Return the rows that a cluster's etcd has of a remote one."""
    keys = Keys(cluster.layout.name)
    kinds = (keys.remote_nodes, keys.remote_identities, keys.remote_endpoints, keys.remote_backends)
    prefixes = tuple(f"{kind}{remote}/" for kind in kinds)
    return {each.key: each for each in asyncio.run(read_etcd(cluster)) if each.key.startswith(prefixes)}


def converge(clusters: Sequence[LocalCluster]) -> None:
    """Wait until there is no difference."""
    wrong: list[str] = []

    def is_same() -> bool:
        try:
            wrong[:] = _differences(clusters)
        except Failure as failure:  # a server begins anew
            wrong[:] = [str(failure)]
        return not wrong

    try:
        block_until(is_same)
    except NotInTime:
        raise AssertionError("\n".join(wrong[:20])) from None


def _differences(clusters: Sequence[LocalCluster]) -> list[str]:
    views = [_look_at(cluster) for cluster in clusters]
    wrong = [f"{view.name} {each}" for view in views for each in _against_remotes(view, views)]
    return wrong or [f"{one.layout.name} {each}" for one in clusters for each in asyncio.run(differences(one))]


def _look_at(cluster: LocalCluster) -> View:
    async def read(session: Session) -> dict[str, Any]:
        return {table.name: await session.read(table) for table in TABLES}

    return View(cluster.layout.name, asyncio.run(read_etcd(cluster)), Services(cluster).run(read))


def _against_remotes(view: View, views: Sequence[View]) -> Iterator[str]:
    keys, tables = view.keys, view.tables
    remotes = [each for each in views if each.name in view.below(keys.remotes)]
    nodes = {f"{one.name}/{key}": _ours(one, row) for one in remotes for key, row in one.nodes(one.keys.nodes).items()}
    endpoints = {key: row for one in remotes for key, row in _endpoints_of(one)}
    identities = {number: labels for one in remotes for number, labels in _identities_of(one)}
    backends = {each for one in remotes for each in _backends_of(one)}
    yield from compare("etcd, nodes", nodes, view.nodes(keys.remote_nodes))
    yield from compare("etcd, endpoints", endpoints, view.endpoints(keys.remote_endpoints))
    yield from compare("etcd, identities", identities, view.identities(keys.remote_identities))
    stored = dict.fromkeys(view.below(keys.remote_backends))
    yield from compare("etcd, backends", dict.fromkeys(map("/".join, backends)), stored)

    names = dict.fromkeys(each.name for each in (view, *remotes) if remotes)
    yield from compare("table clusters", names, dict.fromkeys(tables[CLUSTERS.name]))
    yield from compare("table nodes", nodes, {key: _bare(row) for key, row in tables[REMOTE_NODES.name].items()})
    rows = {f"{key.node}/{key.id}": row for key, row in tables[ENDPOINTS.name].items()}
    yield from compare("table endpoints", view.endpoints(keys.endpoints) | endpoints, rows)
    labels = {number: parse_labels(row.labels) for number, row in tables[IDENTITIES.name].items()}
    yield from compare("table identities", view.identities(keys.identities) | identities, labels)
    merged = {name for name, row in tables[SERVICES.name].items() if row.balancing.is_global}
    held = [(row.cluster, key.service, key.address) for key, row in tables[BACKENDS.name].items() if row.cluster]
    yield from compare(
        "table backends", dict.fromkeys(each for each in backends if each[1] in merged), dict.fromkeys(held)
    )


def _bare(row: Node) -> Node:
    return Node(row.name, row.ipv4, row.ipv6, pod_cidrs=row.pod_cidrs, routing=row.routing)


def _ours(remote: View, row: Node) -> Node:
    return replace(row, name=f"{remote.name}/{row.name}")


def _endpoints_of(remote: View) -> Iterator[tuple[str, Endpoint]]:
    for key, row in remote.endpoints(remote.keys.endpoints).items():
        if row.namespace == EXPORTED:
            keys = row.omitted_labels and tuple(each.partition("=")[0] for each in row.omitted_labels)
            yield f"{remote.name}/{key}", replace(row, node=f"{remote.name}/{row.node}", omitted_labels=keys)


def _identities_of(remote: View) -> Iterator[tuple[int, Labels]]:
    mark = frozenset({Label("k8s", CLUSTER, remote.name)})
    numbering = msgspec.json.decode(remote.below(remote.keys.numbering)[""], type=Numbering)
    yield numbering.unknown_pod, mark
    for number, labels in remote.identities(remote.keys.identities).items():
        if Label("k8s", "io.kubernetes.pod.namespace", EXPORTED) in labels:
            yield number, labels | mark


def _backends_of(remote: View) -> Iterator[tuple[str, str, str]]:
    """Yield cluster, service and address of the backends that it shares."""
    services = remote.tables[SERVICES.name].items()
    shared = {name for name, row in services if row.balancing.is_global and row.balancing.is_shared}
    for key, row in remote.tables[BACKENDS.name].items():
        if key.service in shared and not row.cluster:
            yield remote.name, key.service, key.address
