"""Tests that Service IDs, ClusterIPs and node ports are unique, stable and not reused
immediately.
"""

from typing import Any

import pytest

from cilia.contracts.tables import Pool
from cilia.model.allocation import allocator
from cilia.model.allocation.errors import BadObject, NoCapacity
from cilia.runtime.errors import BadConfig
from cilia.runtime.net.spans import Span, family_of
from services.loadbalancer.config import Config
from tests.unit.loadbalancer.world import KEYS, World, balancer, pool, service


def allocated(world: World, name: str = "web") -> set[object]:
    row = world.row(name)
    return {row.id, *row.cluster_ips, *row.balancer_ips, row.ports[0].node_port, row.health_port}


def node_ports(world: World, *listed: dict[str, Any]) -> list[int]:
    world.apply(service(type="NodePort", ports=list(listed)))
    return [port.node_port for port in world.row().ports]


def test_service_update_keeps_id_ips_and_node_ports(world: World) -> None:
    world.apply(pool(), balancer(externalTrafficPolicy="Local"))
    before = allocated(world)
    world.apply(balancer(externalTrafficPolicy="Local", port=81, selector={"app": "other"}))
    assert allocated(world) == before
    assert len(before - {0}) == 5


def test_released_service_allocations_are_not_reused_immediately(world: World) -> None:
    world.apply(pool(), balancer(externalTrafficPolicy="Local"))
    before = allocated(world)
    world.delete("web")
    world.cache = world.restarted()
    world.apply(balancer(externalTrafficPolicy="Local"))
    assert allocated(world).isdisjoint(before)


def test_reapplying_unchanged_load_balancer_objects_writes_nothing(world: World) -> None:
    assert [each.action for each in world.apply(pool(), balancer()).changes] == ["created"] * 2
    again = world.apply(pool(), balancer())
    assert ([each.action for each in again.changes], again.writes) == (["unchanged"] * 2, {})


@pytest.mark.parametrize(
    ("spec", "families"),
    [
        ({}, [4]),
        ({"ipFamilies": ["IPv6"]}, [6]),
        ({"clusterIP": "fd00:96::9"}, [6]),
        ({"ipFamilyPolicy": "PreferDualStack"}, [4, 6]),
        ({"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv6", "IPv4"]}, [6, 4]),
        ({"clusterIP": "None"}, []),
    ],
)
def test_cluster_ips_follow_requested_ip_families(world: World, spec: dict[str, Any], families: list[int]) -> None:
    world.apply(service(**spec))
    assert list(map(family_of, world.row().cluster_ips)) == families


def test_service_can_prefer_but_not_require_ip_family_without_pod_cidr(world: World) -> None:
    world.write({KEYS.pool("six"): None})
    world.apply(service(ipFamilyPolicy="PreferDualStack"))
    assert world.row().cluster_ips == ("10.96.1.1",)
    with pytest.raises(BadObject, match="IPv6 needs a pod pool"):
        world.apply(service(ipFamilyPolicy="RequireDualStack"))


def test_adding_or_removing_second_ip_family_keeps_first_cluster_ip(world: World) -> None:
    world.apply(service())
    single = world.row()
    world.apply(service(ipFamilyPolicy="RequireDualStack"))
    assert world.row().cluster_ips == (*single.cluster_ips, "fd00:96::101")
    assert world.row().generation != single.generation
    world.apply(service())
    assert world.row() == single


@pytest.mark.parametrize(("excluded", "address"), [((), "172.30.1.1"), (("10.96.0.0/12",), "10.96.1.1")])
def test_cluster_ips_avoid_pod_cidr(world: World, excluded: tuple[str, ...], address: str) -> None:
    world.write({KEYS.pool("default"): Pool("10.0.0.0/8", 24, excluded=excluded)})
    world.apply(service())
    assert world.row().cluster_ips == (address,)


def test_requested_service_ips_and_ports_are_reserved_before_automatic_allocation(world: World) -> None:
    asked = [{"port": 80, "nodePort": 31384}]
    world.apply(pool(), balancer("a"), balancer("b", clusterIP="10.96.1.1", loadBalancerIP="203.0.113.1", ports=asked))
    assert allocated(world, "a") >= {"10.96.1.2", "203.0.113.2", 31385}


def test_two_services_can_swap_ips_in_one_apply(world: World) -> None:
    world.apply(service("a", clusterIP="10.96.0.1"), service("b", clusterIP="10.96.0.2"))
    world.apply(service("a", clusterIP="10.96.0.2"), service("b", clusterIP="10.96.0.1"))
    with pytest.raises(BadObject, match="taken by Service shop/a"):
        world.apply(service("c", clusterIP="10.96.0.2"))


def test_service_update_keeps_node_ports_matched_by_port_name_or_number(world: World) -> None:
    a, b = node_ports(world, {"name": "a", "port": 1}, {"name": "b", "port": 2})
    assert node_ports(world, {"name": "b", "port": 1}, {"name": "a", "port": 2}) == [b, a]
    assert node_ports(world, {"name": "c", "port": 1}, {"name": "a", "port": 3}) == [b, a]
    assert node_ports(world, {"name": "c", "port": 1, "nodePort": a}, {"name": "a", "port": 3}) == [a, b + 1]


def test_tcp_and_udp_on_same_service_port_share_one_node_port(world: World) -> None:
    assert node_ports(world, {"name": "a", "port": 53}, {"name": "b", "port": 53, "protocol": "UDP"}) == [31384] * 2


def test_service_releases_unneeded_ips_and_node_ports(world: World) -> None:
    world.apply(pool(1, 1), balancer(externalTrafficPolicy="Local"))
    world.apply(service(), balancer("next", allocateLoadBalancerNodePorts=False))
    assert allocated(world) == {1, "10.96.1.1", 0}
    assert allocated(world, "next") == {2, "10.96.1.2", "203.0.113.1", 0}


def test_cluster_ip_allocation_fails_on_full_range_until_ip_is_freed() -> None:
    world = World(cluster_networks=("10.96.0.0/30",))
    world.apply(service("a"), service("b"))
    with pytest.raises(NoCapacity, match=r"10.96.0.1-10.96.0.2 has no free address"):
        world.apply(service("c"))
    world.delete("b")
    world.apply(service("c"))
    assert world.row("c").cluster_ips == ("10.96.0.2",)


def test_exhausted_node_port_range_is_reported(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(allocator, "NODE_PORT_RANGE", Span(30_000, 30_001))
    world.apply(service("a", type="NodePort"), service("b", ports=[{"port": 1, "hostPort": 30_000, "protocol": "UDP"}]))
    with pytest.raises(NoCapacity, match="30000-30001 has no free port"):
        world.apply(service("c", type="NodePort"))


def test_invalid_service_cidr_setting_is_named_in_error() -> None:
    with pytest.raises(BadConfig, match=r"'cluster_networks' = '10.96.0.1/16'"):
        Config(cluster_networks=("10.96.0.1/16",))
