"""Tests computing backends from selectors, explicit lists and EndpointSlices, also with corrupt
records.
"""

from unittest.mock import patch

import pytest

from cilia.contracts.ids import Identity, NodeName
from cilia.contracts.services import is_whole
from cilia.contracts.tables import Node
from services.loadbalancer.tables.candidates import BackendCandidates
from tests.unit.loadbalancer.world import KEYS, World, endpoint_slice, service


def test_service_selector_matches_pods_in_namespace_with_all_labels(world: World) -> None:
    world.pod(2, app="web", tier="a", more="x")
    world.pod(3, app="web")
    world.apply(service(selector={"app": "web", "tier": "a"}))
    world.pod(4, 2, app="web", tier="a")
    world.pod(5, namespace="bank", app="web", tier="a")
    world.pod(6, app="web", tier="b")
    found = {(key.address, row.pod, row.node, row.zone) for key, row in world.backends().items()}
    assert found == {("10.244.1.2", "p2", "n1", "east"), ("10.244.2.4", "p4", "n2", "west")}


def test_relabelled_pod_moves_between_services_atomically(world: World) -> None:
    world.apply(service(), service("db", selector={"app": "db"}))
    world.pod(2)
    changed = world.pod(2, app="db")
    assert {key.service: bool(row) for key, row in changed.backends.items()} == {"shop/web": False, "shop/db": True}
    assert (world.row().has_backends, world.row("db").has_backends) == (False, True)


def test_named_target_port_is_resolved_per_pod(world: World) -> None:
    ports = [{"name": "a", "port": 80, "targetPort": "http"}, {"name": "b", "port": 81, "targetPort": "admin"}]
    world.apply(service(ports=ports))
    world.pod(2, ports=(("http", "TCP", 8080), ("admin", "tcp", 9000)))
    world.pod(3, ports=(("http", "TCP", 8081), ("admin", "UDP", 9000)))
    world.pod(4, ports=(("http", "TCP", 70_000),))
    assert world.column("ports") == {"10.244.1.2": (8080, 9000), "10.244.1.3": (8081, 0)}


def test_backends_with_old_ports_are_detected_as_outdated_after_service_port_change(world: World) -> None:
    world.pod(2)
    world.apply(service())
    former = world.backends()
    world.apply(service(port=81))
    assert not is_whole(world.row(), former.values())
    assert is_whole(world.row(), world.backends().values())


def test_service_update_without_port_change_republishes_no_backends(world: World) -> None:
    world.pod(2)
    world.apply(service())
    world.apply(service(sessionAffinity="ClientIP"))
    assert (list(world.last.services), world.last.backends) == (["shop/web"], {})


def test_pod_or_pod_cidr_change_recomputes_only_affected_backends(world: World) -> None:
    world.apply(service(backends=[f"10.244.{block}.9" for block in range(100)]))
    world.pod(2)
    with patch.object(BackendCandidates, "row", autospec=True, side_effect=BackendCandidates.row) as derived:
        world.pod(3)
        world.node(1, "east", "10.244.50.0/24")
    assert [call.args[1].listed.address for call in derived.call_args_list] == ["10.244.1.3", "10.244.50.9"]


def test_newer_pod_becomes_backend_when_two_pods_have_same_ip(world: World) -> None:
    world.apply(service())
    world.pod(9, at=2)
    world.pod(3, at=2)
    assert world.column("pod") == {"10.244.1.2": "p3"}
    assert not world.remove_pod(9).backends


def test_static_backend_is_assigned_to_node_that_owns_its_ip_or_pod_cidr(world: World) -> None:
    named = {"address": "198.51.100.2", "nodeName": "n2", "port": 8443}
    world.apply(service(backends=["10.244.1.7", "192.0.2.2", "10.244.3.7", named]))
    assert world.column("node") == {"10.244.1.7": "n1", "192.0.2.2": "n2", "10.244.3.7": "", "198.51.100.2": "n2"}
    world.node(3, "north")
    world.node(2, "south")
    world.write({KEYS.nodes + "n1": None})
    assert world.column("zone") == {
        "10.244.1.7": "",
        "192.0.2.2": "south",
        "10.244.3.7": "north",
        "198.51.100.2": "south",
    }
    assert world.column("ports")["198.51.100.2"] == (8443,)


def test_node_cannot_claim_backend_at_address_of_another_node(world: World) -> None:
    world.apply(service(backends=["192.0.2.2", "192.0.2.99"]))
    world.write({KEYS.nodes + "n1": Node(NodeName("n1"), "192.0.2.1", addresses=("192.0.2.2", "192.0.2.99"))})
    assert world.column("node") == {"192.0.2.2": "n2", "192.0.2.99": "n1"}


def test_backends_follow_endpoint_slice_moved_to_another_service(world: World) -> None:
    world.apply(endpoint_slice("198.51.100.1"))
    world.apply(service(), service("db"))
    assert world.column("ports") == {"198.51.100.1": (8080,)}
    world.apply(endpoint_slice("198.51.100.1", of="db"))
    assert (len(world.backends()), len(world.backends("db"))) == (0, 1)


def test_endpoint_slice_backend_overrides_same_backend_from_service_selector(world: World) -> None:
    world.pod(2)
    world.apply(service(port=8080), endpoint_slice("10.244.1.2", name="z", ready=False, terminating=True))
    assert world.column("state") == {"10.244.1.2": "terminating"}
    world.apply(endpoint_slice("10.244.1.2", name="a"))
    assert world.column("state") == {"10.244.1.2": "active"}


def test_headless_service_has_its_pods_as_backends(world: World) -> None:
    world.pod(2)
    plan = world.apply(service(clusterIP="None", ports=None))
    assert world.column("ports") == {"10.244.1.2": (), "fd00:244:0:1::2": ()}
    assert not any(each.entries for each in plan.forecast)


@pytest.mark.parametrize(
    "key",
    [
        KEYS.services + "Service/shop/web",
        KEYS.allocations + "shop/web",
        KEYS.endpoints + "n1/2",
        KEYS.identity(Identity(256)),
    ],
)
def test_load_balancer_ignores_corrupt_etcd_value_before_and_after_restart(world: World, key: str) -> None:
    world.pod(2)
    world.apply(service(), service("sound", selector=None, backends=["198.51.100.1"]))
    world.write({key: b"\xff"})
    assert [each.service for each in world.tables.backends] == ["shop/sound"]
    assert world.restarted().tables.backends == world.tables.backends
    assert len(world.cache.unreadable) == 1


@pytest.mark.parametrize("key", [KEYS.services + "Service/shop/web", KEYS.allocations + "shop/web"])
def test_service_corrupt_in_etcd_can_be_reapplied_and_deleted(world: World, key: str) -> None:
    world.apply(service(backends=["198.51.100.1"]))
    damage = {key: world.records[key].value.replace(b'.1"', b'.x"')}
    world.write(damage)
    assert world.apply(service(backends=["198.51.100.1"])).changes[0].action == "changed"
    assert world.row().has_backends
    world.write(damage)
    world.delete("web")
    assert not [each for each in world.records if "web" in each]


def test_service_ids_and_ips_stay_unique_after_allocator_state_is_corrupted(world: World) -> None:
    world.apply(service("a"))
    world.write({KEYS.head: b"{"})
    world.apply(service("b"))
    assert (world.row("b").id, world.row("b").cluster_ips) == (2, ("10.96.1.2",))


@pytest.mark.parametrize("key", [KEYS.services + "Service/shop/web", KEYS.allocations + "shop/web"])
def test_corrupt_service_stays_programmed_and_is_reported(world: World, key: str) -> None:
    world.pod(2)
    world.apply(service())
    world.mark("p2", "maintenance")
    sound, backends = world.records[key].value, world.backends()
    world.write({key: b"{"})
    assert not any(is_whole(world.row(), each.values()) for each in (backends, world.backends()))
    assert world.restarted().tables.services == world.tables.services
    assert world.apply(service("other")).warnings[0].startswith("Service/shop/web: the Service can't be read")
    world.collect()
    world.write({key: sound})
    assert world.backends() == backends
    world.write({key: b"{"})
    assert (world.delete("web").warnings, list(world.tables.services), world.collect()) == ((), ["shop/other"], 0)


def test_pod_with_port_beyond_64_bits_is_not_used_as_backend(world: World) -> None:
    world.apply(service())
    world.pod(2, ports=(("http", "TCP", 1 << 64),))
    assert (world.backends(), len(world.restarted().unreadable)) == ({}, 1)


def test_service_apply_warns_of_an_annotation_that_has_no_effect(world: World) -> None:
    plan = world.apply(service(annotations={"io.cilium/later": "x"}))
    assert plan.warnings[0] == "Service/shop/web: the annotation io.cilium/later has no effect"
