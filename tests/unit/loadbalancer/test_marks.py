"""Tests backend states set by users and by health checks, and which node checks which backend."""

from collections import Counter

import pytest

from cilia.model.allocation.errors import BadObject
from tests.unit.loadbalancer.world import CHECKED, World, service

ONE, TWO = "10.244.1.2", "10.244.2.3"


@pytest.fixture
def world(world: World) -> World:
    world.pod(2)
    world.pod(3, 2)
    world.apply(service("web", CHECKED))
    return world


def unfit(world: World) -> dict[str, str]:
    return {address: state for address, state in world.column("state").items() if state != "active"}


@pytest.mark.parametrize("name", ["p2", ONE, "FD00:244:0:1:0::2"])
def test_manual_backend_state_stays_on_both_pod_ips_after_service_update(world: World, name: str) -> None:
    world.apply(service(ipFamilyPolicy="RequireDualStack"))
    world.mark(name, "maintenance")
    world.apply(service(ipFamilyPolicy="RequireDualStack", port=81))
    assert world.collect() == 1
    assert unfit(world) == {ONE: "maintenance", "fd00:244:0:1::2": "maintenance"}


def test_backend_state_and_weight_are_set_and_cleared_independently(world: World) -> None:
    world.mark("p2", "terminating")
    world.mark("p2", weight=0)
    assert unfit(world) == {ONE: "terminating"}
    world.mark("p2", "active")
    assert (unfit(world), world.column("weight")) == ({}, {ONE: 0, TWO: 100})
    world.mark("p2", weight=100)
    assert world.collect() == 0
    assert world.mark("p2", "active").changes[0].action == "unchanged"


def test_manual_override_cannot_make_backend_healthier_than_declared(world: World) -> None:
    world.apply(service(backends=[{"address": "198.51.100.1", "state": "maintenance"}]))
    assert "stays maintenance" in world.mark("198.51.100.1", "terminating").warnings[0]
    assert unfit(world) == {"198.51.100.1": "maintenance"}


@pytest.mark.parametrize(
    ("backend", "weight", "of", "field"),
    [
        ("p9", 1, "web", "backend"),
        ("", 1, "web", "backend"),
        ("p2", 1, "x", "service"),
        ("p2", -1, "web", "weight"),
        ("p2", 65_536, "web", "weight"),
    ],
)
def test_setting_state_of_unknown_service_or_backend_is_rejected(
    world: World, backend: str, weight: int, of: str, field: str
) -> None:
    with pytest.raises(BadObject, match=f"field {field}"):
        world.mark(backend, weight=weight, of=of)


@pytest.mark.parametrize("successor", ["pod", "service"])
def test_manual_backend_state_does_not_outlive_its_backend(world: World, successor: str) -> None:
    world.report("n1", ONE)
    world.mark(ONE, "maintenance")
    assert world.collect() == 2
    if successor == "pod":
        world.remove_pod(2)
        world.pod(7, at=2)
    else:
        world.delete("web")
        world.apply(service("web", CHECKED))
    assert world.column("state")[ONE] == "active"
    assert world.collect() == 0


def test_only_assigned_node_can_report_backend_health(world: World) -> None:
    assert world.column("checker") == {ONE: "n1", TWO: "n2"}
    world.report("n1", ONE, TWO)
    world.report("n2", ONE, passes=True)
    assert unfit(world) == {ONE: "quarantined"}
    world.report("n1", ONE, passes=True)
    assert unfit(world) == {}


def test_unchanged_backend_health_is_not_written_to_etcd(world: World) -> None:
    world.report("n1", ONE)
    written = len(world.events)
    world.report("n1", ONE)
    world.report("n2", TWO, passes=True)
    assert len(world.events) == written


def test_health_check_cannot_lift_manual_backend_quarantine(world: World) -> None:
    world.mark("p2", "quarantined")
    world.report("n1", ONE, passes=True)
    assert (unfit(world), world.column("checker")[ONE]) == ({ONE: "quarantined"}, "")


def test_removing_health_check_ends_backend_quarantine(world: World) -> None:
    world.report("n1", ONE)
    world.apply(service())
    assert (unfit(world), set(world.column("checker").values()), world.collect()) == ({}, {""}, 0)


def test_node_health_checking_for_stale_node_cannot_quarantine_last_backend(world: World) -> None:
    world.node(3)
    world.silence("n1")
    world.silence("n2")
    world.report("n3", ONE, TWO)
    world.report("n3", ONE, TWO)
    assert unfit(world) == {ONE: "quarantined"}
    world.silence("n2", False)
    world.report("n2", TWO)
    assert len(unfit(world)) == 2


def test_external_backend_health_checks_move_between_nodes_only_on_node_loss(world: World) -> None:
    world.apply(service("web", CHECKED, selector=None, backends=[f"198.51.100.{host}" for host in range(200)]))
    world.node(3)
    world.node(4)
    before = world.column("checker")
    shares = Counter(before.values())
    assert len(shares) == 4
    assert max(shares.values()) < 100
    moved = {key.address for key in world.silence("n3").backends}
    assert moved == {address for address, node in before.items() if node == "n3"}
    world.silence("n3", False)
    assert world.column("checker") == before
