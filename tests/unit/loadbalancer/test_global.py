"""Global services: which remote backends they get, and in which state."""

from collections import Counter

import pytest

from cilia.contracts.mesh import Reach, SharedBackend
from cilia.contracts.services import MAX_BACKENDS, Backend, BackendKey, BackendState
from cilia.model.allocation.errors import ObjectMissing
from services.loadbalancer.tables import quota
from tests.unit.loadbalancer.mesh import GLOBAL, PORTS, Mesh, key_of, shrink_maps
from tests.unit.loadbalancer.world import CHECKED, service

OWN, IN_B, IN_C = "10.244.1.2", "10.2.0.1", "10.3.0.1"


def many(network: str, number: int) -> list[str]:
    return [f"{network}.{each}" for each in range(100, 100 + number)]


@pytest.fixture
def mesh() -> Mesh:
    mesh = Mesh()
    mesh.pod(2)
    mesh.apply(service("web", GLOBAL, selector={"app": "web"}))
    return mesh


def test_remote_cluster_backend_has_cluster_name_and_no_local_health_check(mesh: Mesh) -> None:
    mesh.apply(service("web", GLOBAL | CHECKED, selector={"app": "web"}))
    changed = mesh.share("b", IN_B, node="b/n1", zone="east", pod="web-1", weight=7)
    row = Backend(mesh.row().generation, weight=7, node="b/n1", zone="east", pod="web-1", cluster="b")
    assert changed == ({}, {BackendKey("shop/web", IN_B, (8080,)): row})
    assert mesh.report("", IN_B) == mesh.report("n1", IN_B) == ({}, {})


@pytest.mark.parametrize("node", ["n1", "c/n1"])
def test_remote_cluster_backend_node_belongs_to_its_own_cluster(mesh: Mesh, node: str) -> None:
    mesh.share("b", IN_B, node=node)
    assert mesh.column("node")[IN_B] == "b/n1"


def test_global_service_merges_remote_backends_only_for_same_namespace_and_name(mesh: Mesh) -> None:
    mesh.apply(service("db", selector=None))
    for name in ("shop/db", "bank/web", "shop/none"):
        assert mesh.share("b", IN_B, of=name) == ({}, {})
    mesh.apply(service("db", GLOBAL | {"service.cilium.io/shared": "false"}, selector=None))
    assert (mesh.column("cluster", "db"), mesh.row("db").has_backends) == ({IN_B: "b"}, True)
    plan = mesh.apply(service("db", {"service.cilium.io/affinity": "remote"}, selector=None))
    assert (mesh.backends("db"), mesh.row("db").has_backends) == ({}, False)
    assert "lacks the annotation service.cilium.io/global" in plan.warnings[0]


def test_unlisted_cluster_cannot_add_backends_to_global_service(mesh: Mesh) -> None:
    """A remote cluster cannot add backends to a service that lists only other clusters."""
    mesh.apply(service("web", GLOBAL | {"service.cilia.io/clusters": "b, d"}, selector=None))
    mesh.share("b", IN_B)
    assert mesh.share("c", IN_C) == ({}, {})
    assert mesh.column("cluster") == {IN_B: "b"}


def test_remote_cluster_backends_match_by_port_name_protocol_and_ip_family(mesh: Mesh) -> None:
    """Two ports with one target lost backends in cilium/cilium#45109."""
    ports = [{"name": "a", "port": 80}, {"name": "b", "port": 81}, {"name": "c", "port": 53, "protocol": "UDP"}]
    mesh.apply(service("web", GLOBAL, ports=ports, selector=None))
    mesh.share("b", IN_B, "fd00:2::1", ports=(("c", 6, 53), ("b", 6, 90), ("a", 6, 90)))
    mesh.share("c", IN_C, ports=(("d", 6, 80),))
    assert mesh.column("ports") == {IN_B: (90, 90, 0)}


def test_local_backend_wins_address_conflict_with_remote(mesh: Mesh) -> None:
    """A remote backend cannot override a local backend with the same address."""
    assert mesh.share("c", OWN) == mesh.share("b", OWN, state=BackendState.UNREADY) == ({}, {})
    mesh.remove_pod(2)
    assert [row.cluster for row in mesh.backends().values()] == ["b"]


@pytest.mark.parametrize(
    ("address", "value"),
    [
        (IN_B, b"{"),
        (IN_B, SharedBackend("shop/db", IN_B, PORTS)),
        (IN_B, SharedBackend("shop/web", IN_C, PORTS)),
        (IN_B, SharedBackend("shop/web", IN_B, (("tcp", 6, 1 << 16),))),
        (IN_B, SharedBackend("shop/web", IN_B, PORTS, weight=-1)),
        (IN_B, SharedBackend("shop/web", IN_B, PORTS, pod="a,b/c")),
        (IN_B, SharedBackend("shop/web", IN_B, PORTS, zone="z" * 1000)),
        ("10.2.0", SharedBackend("shop/web", "10.2.0", PORTS)),
        ("FD00::1", SharedBackend("shop/web", "FD00::1", PORTS)),
    ],
)
def test_invalid_remote_cluster_backend_is_counted_and_skipped(mesh: Mesh, address: str, value: object) -> None:
    assert mesh.write({key_of("b", address): value}) == ({}, {})
    assert len(mesh.cache.unreadable) == 1


def test_unresponsive_remote_cluster_keeps_backends_active_until_it_is_drained(mesh: Mesh) -> None:
    mesh.share("b", IN_B)
    mesh.share("b", "10.2.0.2", state=BackendState.QUARANTINED)
    mesh.share("c", IN_C)
    before = mesh.column("state")
    assert mesh.stand("b", reach=Reach.SILENT) == ({}, {})
    mesh.stand("b", reach=Reach.SILENT, is_draining=True)
    assert mesh.column("state") == before | {IN_B: BackendState.TERMINATING}
    mesh.stand("b", reach=Reach.READY)
    assert mesh.column("state") == before


def test_restarted_load_balancer_keeps_remote_backends_without_mesh_connection(mesh: Mesh) -> None:
    """Remote backends are stored in the local etcd, so an agent's first snapshot includes them."""
    mesh.share("b", IN_B)
    assert {key.address for key in mesh.restarted().tables.backends} == {OWN, IN_B}


def test_manual_state_of_remote_backend_applies_only_to_its_cluster(mesh: Mesh) -> None:
    mesh.share("b", IN_B, pod="p2")
    mesh.share("c", IN_C, pod="p2")
    mesh.mark("p2", weight=1)
    mesh.mark("b/p2", "maintenance", 2)
    assert mesh.column("weight") == {OWN: 1, IN_B: 2, IN_C: 100}
    assert (mesh.column("state")[IN_B], mesh.collect()) == (BackendState.MAINTENANCE, 2)
    with pytest.raises(ObjectMissing):
        mesh.mark("d/p2", "maintenance")
    mesh.withdraw("b", IN_B)
    assert mesh.collect() == 1


def test_local_backends_displace_remote_backends_when_service_maps_are_full(
    mesh: Mesh, monkeypatch: pytest.MonkeyPatch
) -> None:
    shrink_maps(monkeypatch, 64)
    mesh.share("c", *many("10.3.0", 3))
    mesh.share("b", *many("10.2.0", 90), state=BackendState.UNREADY)
    mesh.share("b", "10.2.9.9")
    assert Counter(mesh.column("cluster").values()) == {"": 1, "b": 16, "c": 3}
    assert "10.2.9.9" in mesh.column("cluster")
    assert mesh.cache.tables.left_out == {"shop/web": 75}
    plan = mesh.apply(service("db", selector=None, backends=many("198.51.100", 20)))
    assert Counter(mesh.column("cluster").values()) == {"": 1, "b": 8, "c": 3}
    assert {each.map: each.entries for each in plan.forecast}["cilia_backends"] == 21
    mesh.delete("db")
    assert len(mesh.backends()) == 20


def test_backend_count_is_capped_at_maglev_limit(mesh: Mesh, monkeypatch: pytest.MonkeyPatch) -> None:
    assert quota.LIMITS[-1] > MAX_BACKENDS
    monkeypatch.setattr(quota, "MAX_BACKENDS", 10)
    mesh.share("b", *many("10.2.0", 6))
    mesh.share("c", *many("10.3.0", 6))
    assert Counter(mesh.column("cluster").values()) == {"": 1, "b": 4, "c": 4}
