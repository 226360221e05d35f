"""Tests the forecast of Service map usage against an agent's writes, and rejection of oversized
changes.
"""

from dataclasses import replace
from typing import Any

import pytest

from cilia.model.allocation.entry_counts import MAPS
from cilia.model.allocation.errors import NoCapacity
from laboratory.balancing import manifests
from services.agent.core.balancer.desired import build_entries
from services.agent.core.balancer.directory import ServiceView
from services.agent.core.balancer.eligibility import Place
from services.agent.core.balancer.entries import LAYOUTS, split_by_map
from services.loadbalancer.changes import admission, plan
from tests.unit.loadbalancer.world import KEYS, World, endpoint_slice, service

MAGLEV = {"lb-algorithm": "maglev", "service.cilia.io/maglev-table-size": "1021"}


def addresses(count: int) -> list[str]:
    return [f"198.51.100.{host}" for host in range(count)]


@pytest.fixture
def small_maps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admission, "MAPS", tuple(replace(each, max_entries=16) for each in MAPS))


@pytest.mark.parametrize(
    "spec",
    [
        {},
        {"type": "ClusterIP", "internalTrafficPolicy": "Local"},
        {"externalTrafficPolicy": "Local"},
        {"externalIPs": ["198.51.100.1"], "loadBalancerSourceRanges": ["198.18.0.0/15", "2001:db8::/32"]},
        {"ports": [{"name": "a", "port": 1, "hostPort": 81}, {"name": "b", "port": 2}]},
    ],
)
def test_service_map_usage_estimate_covers_entries_that_agent_writes(world: World, spec: dict[str, Any]) -> None:
    world.pod(2)
    world.pod(3, 2)
    world.write({KEYS.external_networks: ["0.0.0.0/0"]})  # so that an external IP has all its frontends
    made = world.apply(manifests.address_pool(), manifests.service("web", MAGLEV, **spec))
    forecast = {each.map: each.entries for each in made.forecast}
    world.mark("p3", "terminating")  # its handover needs the most entries
    entries = build_entries(ServiceView(world.row(), world.backends()), Place("n1"))
    for layout, part in zip(LAYOUTS, split_by_map(entries), strict=True):
        written = len(part) // (layout.key.size + layout.value.size)
        assert written <= forecast[layout.name]
        assert written == forecast[layout.name] or layout.name in ("cilia_slots", "cilia_maglev")


def test_maglev_tables_count_toward_service_map_usage_without_backends(world: World) -> None:
    largest = MAGLEV | {"service.cilia.io/maglev-table-size": "131071"}
    ports = [{"name": f"p{number}", "port": number} for number in range(1, 101)]
    world.apply(*(service(name, largest, ports=ports) for name in "abc"))
    with pytest.raises(NoCapacity, match="Service/shop/d: 117200 entries of cilia_maglev"):
        world.apply(service("small"), service("d", largest, ports=ports))


@pytest.mark.usefixtures("small_maps")
def test_service_admission_keeps_one_eighth_of_bpf_map_free(world: World) -> None:
    world.apply(*(service(f"s{number}") for number in range(7)))
    with pytest.raises(NoCapacity, match="16 entries of cilia_frontends"):
        world.apply(service())


@pytest.mark.usefixtures("small_maps")
def test_service_admission_reserves_map_space_to_update_largest_service(world: World) -> None:
    world.apply(service(), endpoint_slice(*addresses(7)))
    world.apply(endpoint_slice(*addresses(8)))
    with pytest.raises(NoCapacity, match="9 entries of cilia_backends are needed, plus 8 for updates"):
        world.apply(service("other", backends=addresses(1)))


@pytest.mark.usefixtures("small_maps")
def test_service_can_be_deleted_when_maps_are_over_capacity(world: World) -> None:
    world.apply(service("a"), service("b"))
    for number in range(2, 20):
        world.pod(number)
    world.apply(service("a", port=81))
    assert world.delete("b").forecast[1].entries == 18


def test_backends_per_service_are_limited(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admission, "MAX_BACKENDS", 3)
    world.apply(service(backends=addresses(3)))
    with pytest.raises(NoCapacity, match="4 backends in one IP family"):
        world.apply(endpoint_slice("198.51.100.99"))


def test_orphan_endpoint_slices_count_toward_object_limit(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plan, "MAX_OBJECTS", 1)
    world.apply(endpoint_slice())
    with pytest.raises(NoCapacity, match="2 objects would be stored"):
        world.apply(endpoint_slice(name="more"))
