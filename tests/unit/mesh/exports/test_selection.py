"""Tests which records a cluster exports, and that they are written in an order that importers can
apply.
"""

from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.contracts.identities import PREFIX_SCOPE, Numbering, Reserved
from cilia.contracts.ids import Identity, Revision
from cilia.contracts.mesh_service import Counts
from cilia.contracts.tables import Endpoint, Node
from cilia.runtime.concurrency.time_slice import run_sync
from services.mesh.cache import MeshCache
from services.mesh.config import Config
from tests.unit.mesh.home import DB, WEB, encode, endpoint, home, labels, node
from tests.unit.mesh.replica import KEYS

EXPORT = KEYS.export


def cache_of(rows: dict[str, bytes], **settings: Any) -> MeshCache:
    cache = MeshCache(KEYS, Config(cluster="a", **settings))
    for key, value in rows.items():
        cache.put(key, value, Revision(1))
    return cache


def wanted(cache: MeshCache, prefix: str) -> set[str]:
    return {key.removeprefix(prefix) for key in cache.choice.backlog.wanted if key.startswith(prefix)}


@pytest.mark.parametrize(
    ("chosen", "identities", "pods"),
    [
        ({}, {WEB, DB}, {1, 2}),
        ({"export_namespaces": ("shop", "other")}, {WEB}, {1}),
        ({"export_selector": "app!=web"}, {DB}, {2}),
        ({"export_namespaces": ("shop",), "export_selector": "app=db"}, set(), set()),
    ],
)
def test_mesh_export_filters_pods_by_namespace_and_labels(
    chosen: dict[str, Any], identities: set[int], pods: set[int]
) -> None:
    cache = cache_of(home(KEYS), **chosen)
    assert wanted(cache, EXPORT.identities) == set(map(str, identities))
    assert wanted(cache, EXPORT.endpoints) == {f"n1/{number}" for number in pods}
    assert cache.choice.backlog.counts == Counts(1, len(identities), len(pods), 0)


def test_mesh_exports_only_identities_in_local_id_range_and_their_pods() -> None:
    """An identity allocated before the cluster had its ID is left out, not truncated."""
    rows = {KEYS.identities + str(number): labels("shop", "web") for number in (300, PREFIX_SCOPE + 1)}
    rows |= {KEYS.endpoints + "n1/3": endpoint(3, 300), KEYS.endpoints + "n1/4": endpoint(4, Reserved.INIT)}
    assert cache_of(home(KEYS) | rows).choice.backlog.wanted == cache_of(home(KEYS)).choice.backlog.wanted


@pytest.mark.parametrize(
    ("networks", "addresses"), [((), ("192.0.3.1", "172.17.0.1")), (("192.0.0.0/16",), ("192.0.3.1",))]
)
def test_mesh_node_export_omits_labels_and_addresses_outside_cluster_networks(
    networks: tuple[str, ...], addresses: tuple[str, ...]
) -> None:
    rows = {KEYS.nodes + "n1": node("n1", 1, "native", "192.0.3.1", "172.17.0.1", "fe80::1")}
    value = cache_of(rows, node_networks=networks).choice.backlog.wanted[EXPORT.nodes + "n1"]
    row = msgspec.json.decode(value, type=Node)
    assert (row.labels, row.addresses, row.pod_cidrs, row.routing) == ((), addresses, ("10.1.1.0/24",), "native")


def test_mesh_export_batch_is_size_limited_but_never_empty() -> None:
    backlog = cache_of(home(KEYS)).choice.backlog
    run_sync(backlog.begin(()))
    assert [key for key, _ in backlog.take(100, 1)] == [EXPORT.membership]
    assert len(backlog.take(100, 350)) == 2
    assert len(backlog) == 3


IDENTITIES = st.sampled_from([WEB, DB, Identity((2 << 16) + 256)])
ACTS = st.one_of(
    st.tuples(IDENTITIES.map(KEYS.identity), st.sampled_from([None, labels("shop", "web"), labels("shop", "db")])),
    *(
        st.tuples(st.just(f"{KEYS.endpoints}n1/{n}"), st.none() | IDENTITIES.map(lambda each, n=n: endpoint(n, each)))  # type: ignore[misc]
        for n in (1, 2, 3)
    ),
    st.tuples(st.just(KEYS.numbering), st.sampled_from([encode(Numbering(1)), encode(Numbering(2))])),
    st.sampled_from(["write", "write", "read anew", "succeed"]),
)


def chosen_of(rows: dict[str, bytes]) -> dict[str, bytes]:
    numbers = msgspec.json.decode(rows[KEYS.numbering], type=Numbering).numbers
    chosen = {}
    for key, value in rows.items():
        number = msgspec.json.decode(value, type=Endpoint).identity if key.startswith(KEYS.endpoints) else None
        number = int(key.removeprefix(KEYS.identities)) if key.startswith(KEYS.identities) else number  # type: ignore[assignment]
        if number is not None and number in numbers and rows.get(KEYS.identity(number)) == labels("shop", "web"):
            chosen[key.replace(KEYS.identities, EXPORT.identities).replace(KEYS.endpoints, EXPORT.endpoints)] = value
    return chosen


@settings(max_examples=100)
@given(st.lists(ACTS, min_size=10, max_size=40))
def test_mesh_export_never_contains_endpoint_without_its_identity(acts: list[Any]) -> None:
    rows, export = home(KEYS), dict[str, bytes]()
    cache = cache_of(rows, export_selector="app=web")
    backlog = cache.choice.backlog
    run_sync(backlog.begin(export.items()))

    def write() -> None:
        for key, value in backlog.take(1, 1 << 20):
            assert export.pop(key, None) != value, "a write changes something"
            export.update({} if value is None else {key: value})
        for value in (value for key, value in export.items() if key.startswith(EXPORT.endpoints)):
            assert f"{EXPORT.identities}{msgspec.json.decode(value, type=Endpoint).identity}" in export

    for act in acts:
        match act:
            case "write":
                write()
            case "succeed":
                run_sync(backlog.begin(export.items()))
            case "read anew":
                cache.clear()
                for key, value in rows.items():
                    cache.put(key, value, Revision(1))
            case (key, None):
                rows.pop(key, None)
                cache.delete(key)
            case (key, value):
                rows[key] = value
                cache.put(key, value, Revision(1))
    while backlog:
        write()
    assert export.keys() - chosen_of(rows).keys() == {EXPORT.membership, EXPORT.nodes + "n1"}
    assert chosen_of(rows).items() <= export.items()
