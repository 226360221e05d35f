"""Tests that Service IDs, ClusterIPs and node ports are unique, stable and not reused
immediately.
"""

from typing import Any

import pytest

from cilia.contracts.tables import Pool
from cilia.errors import BadConfig
from cilia.net.spans import Span, family_of
from services.loadbalancer.allocation import ports
from services.loadbalancer.config import Config
from services.loadbalancer.errors import BadObject, NoCapacity
from tests.unit.loadbalancer.world import KEYS, World, balancer, pool, service


def allocated(world: World, name: str = "web") -> set[object]:
    row = world.row(name)
    return {row.id, *row.cluster_ips, *row.balancer_ips, row.ports[0].node_port, row.health_port}


def node_ports(world: World, *listed: dict[str, Any]) -> list[int]:
    world.apply(service(type="NodePort", ports=list(listed)))
    return [port.node_port for port in world.row().ports]


def test_a_service_keeps_all_through_a_change(world: World) -> None:
    world.apply(pool(), balancer(externalTrafficPolicy="Local"))
    before = allocated(world)
    world.apply(balancer(externalTrafficPolicy="Local", port=81, selector={"app": "other"}))
    assert allocated(world) == before
    assert len(before - {0}) == 5


def test_nothing_is_given_again_at_once_even_by_another_replica(world: World) -> None:
    world.apply(pool(), balancer(externalTrafficPolicy="Local"))
    before = allocated(world)
    world.delete("web")
    world.cache = world.restarted()
    world.apply(balancer(externalTrafficPolicy="Local"))
    assert allocated(world).isdisjoint(before)


def test_the_same_again_writes_nothing(world: World) -> None:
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
def test_families(world: World, spec: dict[str, Any], families: list[int]) -> None:
    world.apply(service(**spec))
    assert list(map(family_of, world.row().cluster_ips)) == families


def test_a_family_that_pods_lack_may_be_preferred_and_not_required(world: World) -> None:
    world.write({KEYS.pool("six"): None})
    world.apply(service(ipFamilyPolicy="PreferDualStack"))
    assert world.row().cluster_ips == ("10.96.1.1",)
    with pytest.raises(BadObject, match="IPv6 needs a pod pool"):
        world.apply(service(ipFamilyPolicy="RequireDualStack"))


def test_a_second_family_comes_and_goes_beside_the_first(world: World) -> None:
    world.apply(service())
    single = world.row()
    world.apply(service(ipFamilyPolicy="RequireDualStack"))
    assert world.row().cluster_ips == (*single.cluster_ips, "fd00:96::101")
    assert world.row().generation != single.generation
    world.apply(service())
    assert world.row() == single


@pytest.mark.parametrize(("excluded", "address"), [((), "172.30.1.1"), (("10.96.0.0/12",), "10.96.1.1")])
def test_cluster_ips_keep_clear_of_the_pods_pool(world: World, excluded: tuple[str, ...], address: str) -> None:
    world.write({KEYS.pool("default"): Pool("10.0.0.0/8", 24, excluded=excluded)})
    world.apply(service())
    assert world.row().cluster_ips == (address,)


def test_what_a_later_service_of_the_change_asks_for_is_not_given_to_an_earlier(world: World) -> None:
    asked = [{"port": 80, "nodePort": 31384}]
    world.apply(pool(), balancer("a"), balancer("b", clusterIP="10.96.1.1", loadBalancerIP="203.0.113.1", ports=asked))
    assert allocated(world, "a") >= {"10.96.1.2", "203.0.113.2", 31385}


def test_two_services_swap_addresses_in_one_change(world: World) -> None:
    world.apply(service("a", clusterIP="10.96.0.1"), service("b", clusterIP="10.96.0.2"))
    world.apply(service("a", clusterIP="10.96.0.2"), service("b", clusterIP="10.96.0.1"))
    with pytest.raises(BadObject, match="taken by Service shop/a"):
        world.apply(service("c", clusterIP="10.96.0.2"))


def test_node_ports_follow_their_names_or_else_their_numbers(world: World) -> None:
    a, b = node_ports(world, {"name": "a", "port": 1}, {"name": "b", "port": 2})
    assert node_ports(world, {"name": "b", "port": 1}, {"name": "a", "port": 2}) == [b, a]
    assert node_ports(world, {"name": "c", "port": 1}, {"name": "a", "port": 3}) == [b, a]
    assert node_ports(world, {"name": "c", "port": 1, "nodePort": a}, {"name": "a", "port": 3}) == [a, b + 1]


def test_tcp_and_udp_of_one_port_have_one_node_port(world: World) -> None:
    assert node_ports(world, {"name": "a", "port": 53}, {"name": "b", "port": 53, "protocol": "UDP"}) == [31384] * 2


def test_a_service_that_shrinks_gives_back(world: World) -> None:
    world.apply(pool(1, 1), balancer(externalTrafficPolicy="Local"))
    world.apply(service(), balancer("next", allocateLoadBalancerNodePorts=False))
    assert allocated(world) == {1, "10.96.1.1", 0}
    assert allocated(world, "next") == {2, "10.96.1.2", "203.0.113.1", 0}


def test_cluster_ips_run_out_and_come_round() -> None:
    world = World(cluster_networks=("10.96.0.0/30",))
    world.apply(service("a"), service("b"))
    with pytest.raises(NoCapacity, match=r"10.96.0.1-10.96.0.2 has no free address"):
        world.apply(service("c"))
    world.delete("b")
    world.apply(service("c"))
    assert world.row("c").cluster_ips == ("10.96.0.2",)


def test_node_ports_run_out(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ports, "SPAN", Span(30_000, 30_001))
    world.apply(service("a", type="NodePort"), service("b", ports=[{"port": 1, "hostPort": 30_000, "protocol": "UDP"}]))
    with pytest.raises(NoCapacity, match="30000-30001 has no free port"):
        world.apply(service("c", type="NodePort"))


def test_a_setting_that_is_no_network_is_named() -> None:
    with pytest.raises(BadConfig, match=r"'cluster_networks' = '10.96.0.1/16'"):
        Config(cluster_networks=("10.96.0.1/16",))
