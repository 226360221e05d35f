"""Tests the mesh component's cache: the local cluster's networks, its eligibility to join, and its
tables.
"""

import asyncio
from typing import Any

import pytest

from cilia.contracts.identities import NODE_SCOPE, Numbering
from cilia.contracts.ids import Revision
from cilia.contracts.mesh import CLUSTERS, REMOTE_NODES, Cluster
from cilia.contracts.tables import Pool
from cilia.runtime.errors import BadConfig
from services.mesh.cache import MeshCache
from services.mesh.config import Config
from tests.fakes.clock import in_fake_time
from tests.unit.mesh.exports.test_selection import cache_of
from tests.unit.mesh.home import claims, encode, home, labels, node, remote
from tests.unit.mesh.replica import KEYS, populated, replica


def told(cache: MeshCache, key: str, value: bytes | None, table: object = CLUSTERS) -> dict[str, Any]:
    changes = cache.delete(key) if value is None else cache.put(key, value, Revision(2))
    return {change.key: change.row for change in changes if change.table is table}


def test_networks_advertised_to_mesh_are_derived_from_ip_pools_and_nodes() -> None:
    cache = cache_of(home(KEYS))
    assert (cache.membership, cache.why_ineligible()) == (claims("a", 1), "")
    told(cache, KEYS.pool("six"), encode(Pool("fd00:1::/48", 64, further=("fd00:2::/48",))))
    told(cache, KEYS.nodes + "n2", node("n2", 2, "", "2001:db8:1:2::1", "fe80::1"))
    assert cache.membership.pod_networks == ("10.1.0.0/16", "fd00:1::/48", "fd00:2::/48")
    assert cache.membership.node_networks == ("192.0.0.0/16", "2001:db8:1::/48")
    told(cache, KEYS.pool("six"), None)
    told(cache, KEYS.nodes + "n2", None)
    assert cache.membership == claims("a", 1)


@pytest.mark.parametrize(
    ("key", "value", "reason"),
    [
        (KEYS.numbering, None, "has ID 0; set cluster_id of its identity component to a unique value from 1 to 255"),
        (KEYS.numbering, encode(Numbering(1, 9)), "outside of 33024 to 65535, the range of its ID (2 in all"),
        (KEYS.identities + "300", labels("shop", "old"), "(1 in all, such as 300); wait until"),
        (KEYS.pool("default"), None, "no address pool yet"),
        (
            KEYS.nodes + "n2",
            node("n2", 2, "vxlan:8472"),
            "node n2 of cluster a uses routing vxlan:8472, others use native",
        ),
    ],
)
def test_cluster_ineligible_for_mesh_reports_how_to_fix(key: str, value: bytes | None, reason: str) -> None:
    """Identities outside the cluster's range are refused, not truncated."""
    cache = cache_of(home(KEYS) | {KEYS.identities + str(NODE_SCOPE + 1): b"node:zone=a;"})
    assert cache.why_ineligible() == ""
    told(cache, key, value)
    assert reason in cache.why_ineligible()


def test_cidr_conflict_after_mesh_join_is_reported_without_removing_imports() -> None:
    cache = cache_of(home(KEYS) | {KEYS.remotes + "b": encode(remote("b", 2))})
    assert cache.find_problem() == ""
    assert told(cache, KEYS.pool("default"), encode(Pool("10.0.0.0/8", 24))).keys() == {"a"}
    assert cache.find_problem() == "the pod networks of clusters b and a overlap: 10.2.0.0/16 and 10.0.0.0/8"


def test_mesh_cluster_list_includes_local_cluster_only_while_remotes_exist() -> None:
    cache = cache_of(home(KEYS))
    assert told(cache, KEYS.nodes + "n2", node("n2", 2)) == {}
    assert told(cache, KEYS.remotes + "b", encode(remote("b", 2))) == {
        "a": Cluster("a", 1, 8, ("10.1.0.0/16",), True, 2, ("192.0.0.0/16",)),
        "b": Cluster("b", 2, 8, ("10.2.0.0/16",), False, 0, ("192.0.0.0/16",)),
    }
    assert told(cache, KEYS.remotes + "b", encode(remote("b", 2))) == {}, "new credentials are no news"
    assert told(cache, KEYS.remotes + "b", None) == {"a": None, "b": None}


def test_published_mesh_cluster_size_changes_only_when_node_count_passes_power_of_two() -> None:
    cache = cache_of(home(KEYS) | {KEYS.remotes + "b": encode(remote("b", 2))})
    news = [told(cache, f"{KEYS.remote_nodes}b/n{number}", node(f"b/n{number}")) for number in (*range(100), 0)]
    assert [each["b"].scale for each in news if each] == [1, 2, 4, 8, 16, 32, 64, 128]
    assert told(cache, KEYS.remote_nodes + "b/n0", None, REMOTE_NODES) == {"b/n0": None}


@in_fake_time
async def test_objects_imported_from_mesh_survive_local_etcd_restore() -> None:
    """The rows are restored from memory, so no remote cluster has to be reachable."""
    etcd, old, new = populated(), KEYS.remote_endpoints + "b/n1/1", KEYS.remote_endpoints + "b/n1/2"
    etcd.set(KEYS.remotes + "b", encode(remote("b", 2)))
    etcd.set(old, b"old")
    async with replica(etcd, leading=False):
        backup = etcd.back_up()
        etcd.remove(old)
        etcd.set(new, b"new")
        await asyncio.sleep(1)
        etcd.restore(backup)
        await asyncio.sleep(2)
        assert etcd.keys(KEYS.remote_endpoints) == [new]
        assert etcd.records[new].mod_revision < etcd.records[KEYS.history("mesh")].mod_revision


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("node_networks", ("10.0.0.1/8",)),
        ("export_namespaces", ("Shop",)),
        ("export_selector", "app in"),
        ("advertise", ("https://hub",)),
        ("pulse_seconds", 0),
        ("restore_seconds", 0),
    ],
)
def test_invalid_mesh_setting_error_names_the_setting(field: str, value: Any) -> None:
    with pytest.raises(BadConfig, match=field):
        Config(**{field: value})
