"""Tests backend states set by users and by health checks, and which node checks which backend."""

from collections import Counter

import pytest

from services.loadbalancer.errors import BadObject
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
def test_a_mark_holds_for_both_addresses_of_a_pod_and_through_a_change(world: World, name: str) -> None:
    world.apply(service(ipFamilyPolicy="RequireDualStack"))
    world.mark(name, "maintenance")
    world.apply(service(ipFamilyPolicy="RequireDualStack", port=81))
    assert world.collect() == 1
    assert unfit(world) == {ONE: "maintenance", "fd00:244:0:1::2": "maintenance"}


def test_state_and_weight_are_set_and_taken_back_apart(world: World) -> None:
    world.mark("p2", "terminating")
    world.mark("p2", weight=0)
    assert unfit(world) == {ONE: "terminating"}
    world.mark("p2", "active")
    assert (unfit(world), world.column("weight")) == ({}, {ONE: 0, TWO: 100})
    world.mark("p2", weight=100)
    assert world.collect() == 0
    assert world.mark("p2", "active").changes[0].action == "unchanged"


def test_a_mark_makes_no_backend_fitter_than_it_is_listed(world: World) -> None:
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
def test_a_mark_of_nothing_is_refused(world: World, backend: str, weight: int, of: str, field: str) -> None:
    with pytest.raises(BadObject, match=f"field {field}"):
        world.mark(backend, weight=weight, of=of)


@pytest.mark.parametrize("successor", ["pod", "service"])
def test_marks_pass_to_no_successor_and_are_collected(world: World, successor: str) -> None:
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


def test_only_the_checker_is_believed(world: World) -> None:
    assert world.column("checker") == {ONE: "n1", TWO: "n2"}
    world.report("n1", ONE, TWO)
    world.report("n2", ONE, passes=True)
    assert unfit(world) == {ONE: "quarantined"}
    world.report("n1", ONE, passes=True)
    assert unfit(world) == {}


def test_what_the_table_says_already_is_not_written(world: World) -> None:
    world.report("n1", ONE)
    written = len(world.events)
    world.report("n1", ONE)
    world.report("n2", TWO, passes=True)
    assert len(world.events) == written


def test_no_checker_ends_a_persons_quarantine(world: World) -> None:
    world.mark("p2", "quarantined")
    world.report("n1", ONE, passes=True)
    assert (unfit(world), world.column("checker")[ONE]) == ({ONE: "quarantined"}, "")


def test_a_quarantine_ends_with_the_check(world: World) -> None:
    world.report("n1", ONE)
    world.apply(service())
    assert (unfit(world), set(world.column("checker").values()), world.collect()) == ({}, {""}, 0)


def test_a_stand_in_checks_for_a_stale_node_and_spares_the_last_backend(world: World) -> None:
    world.node(3)
    world.silence("n1")
    world.silence("n2")
    world.report("n3", ONE, TWO)
    world.report("n3", ONE, TWO)
    assert unfit(world) == {ONE: "quarantined"}
    world.silence("n2", False)
    world.report("n2", TWO)
    assert len(unfit(world)) == 2


def test_backends_outside_are_spread_and_only_those_of_a_lost_checker_move(world: World) -> None:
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
