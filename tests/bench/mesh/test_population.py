"""Tests that the mesh benchmark's simulated clusters do not conflict and export realistic data."""

from ipaddress import ip_address, ip_network
from itertools import islice

import msgspec

from bench.mesh.population import Population, routed_node
from bench.scale.population import Size
from bench.scale.rows import address_of, rows_of_pods
from cilia.contracts.keys import Keys
from cilia.contracts.tables import Pool
from cilia.model.mesh.conflicts import find_conflict
from cilia.store.kvstore import Record, Reset
from cilia.store.replica.informer import apply_events
from cilia.store.replica.unreadable import Unreadable
from services.mesh.cache import MeshCache
from services.mesh.config import Config

SIZE = Size(3, 60)


def test_simulated_cluster_exports_same_mesh_data_as_real_cluster() -> None:
    population = Population(7, SIZE)
    keys, encode = Keys(population.name), msgspec.json.encode
    rows = {keys.numbering: encode(population.membership.numbering), keys.pool("p"): encode(Pool("10.8.0.0/16", 24))}
    rows |= {keys.node(node.name): encode(node) for node in map(routed_node, population.nodes)}
    rows |= rows_of_pods(keys, population.pods)
    cache = MeshCache(keys, Config(cluster=population.name))
    records = (Record(key, value, 1, 1) for key, value in sorted(rows.items()) if key.startswith(tuple(cache.prefixes)))
    apply_events(cache, Reset(1, tuple(records)), Unreadable())
    assert cache.choice.backlog.wanted == dict(population.export())


def test_simulated_mesh_benchmark_clusters_do_not_conflict() -> None:
    ours, *others = (Population(number, SIZE).membership for number in range(1, 52))
    assert not any(find_conflict(each, ours, others[:at]) for at, each in enumerate(others))


def test_simulated_churn_really_changes_pods_nodes_and_identities() -> None:
    population = Population(7, SIZE)
    rows: dict[str, bytes | None] = dict(population.export())
    changes = list(islice(population.changes(), 300))
    for key, value in changes:
        assert value is None or rows.get(key) is None
        rows[key] = value
    assert {key.removeprefix(population.keys.root).partition("/")[0] for key, _ in changes} == {
        "nodes",
        "identities",
        "endpoints",
    }


def test_each_of_51_clusters_has_distinct_pod_cidr():
    clusters = [Population(number, Size(2, 20)) for number in range(1, 52)]
    networks = [ip_network(each.membership.pod_networks[0]) for each in clusters]
    assert len(set(networks)) == len(clusters)
    for cluster, network in zip(clusters, networks, strict=True):
        assert all(ip_address(address_of(pod)) in network for pod in cluster.pods)
