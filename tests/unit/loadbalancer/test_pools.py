"""Tests LB-IPAM: which address each Service gets, when it stays pending, and when addresses are
shared.
"""

from typing import Any

import pytest

from cilia.store.kvstore import EtcdConfig
from laboratory.balancing.manifests import Manifest, address_pool
from tests.unit.loadbalancer.world import POOL, SHARED, World, balancer, pool, service

ACROSS = "lbipam.cilium.io/sharing-cross-namespace"
LOCAL: dict[str, Any] = {"externalTrafficPolicy": "Local"}
FIRST = ("203.0.113.1",)


@pytest.mark.parametrize(
    ("before", "reason"),
    [
        ([], "no pool has addresses of this family"),
        ([pool(disabled=True)], "pool public is disabled"),
        ([pool(serviceSelector={"matchLabels": {"a": "b"}})], "pool public does not select the Service"),
        ([pool(1, 1), balancer("first")], "pool public is exhausted"),
    ],
)
def test_pending_service_gets_lb_ip_once_ip_pool_exists(world: World, before: list[Manifest], reason: str) -> None:
    world.apply(*before, balancer())
    assert (world.row().balancer_ips, world.row().pending) == ((), f"no IPv4 address: {reason}")
    world.apply(pool())
    assert (len(world.row().balancer_ips), world.row().pending) == (1, "")


def test_service_keeps_lb_ip_across_restarts(world: World) -> None:
    """The pending service is older and sorts first, but must not take the address."""
    world.apply(pool(1, 1), service("a"), balancer("b"))
    world.apply(balancer("a"))
    for port in range(1, 21):
        world.cache = world.restarted()
        world.apply()
        world.apply(balancer("a", port=port), balancer("b", port=port))
        assert (world.row("a").balancer_ips, world.row("b").balancer_ips) == ((), FIRST)


def test_freed_lb_ip_goes_to_oldest_pending_service(world: World) -> None:
    world.apply(pool(1, 1), balancer("holder"), balancer("z"), balancer("a"))
    world.apply(balancer("new"), service("holder"))
    assert [world.row(name).balancer_ips for name in ("z", "a", "new")] == [FIRST, (), ()]


def test_many_pending_services_get_lb_ips_in_several_etcd_transactions() -> None:
    world = World(etcd=EtcdConfig(max_txn_ops=16))
    world.apply(*(balancer(f"s{number}") for number in range(20)))
    assert len(world.apply(pool(1, 20)).writes) <= 14
    assert world.cache.catalog.pending
    world.apply()
    assert not world.cache.catalog.pending


def test_service_gets_ipv4_lb_ip_while_ipv6_lb_ip_is_pending(world: World) -> None:
    world.apply(pool(), balancer(ipFamilyPolicy="RequireDualStack"))
    assert "no IPv6 address" in world.row().pending
    world.apply(address_pool("six", blocks=[{"cidr": "2001:db8::/32"}]))
    assert world.row().balancer_ips == (*FIRST, "2001:db8::")


def test_service_label_cannot_spoof_lb_ip_pool_namespace_selector(world: World) -> None:
    labels = {"io.kubernetes.service.namespace": "bank"}
    forged = balancer()
    forged["metadata"]["labels"] = labels
    world.apply(pool(serviceSelector={"matchLabels": labels}), forged, balancer("bank/web"))
    assert (world.row().balancer_ips, world.row("bank/web").balancer_ips) == ((), FIRST)


def test_disabled_lb_ip_pool_keeps_assigned_ips(world: World) -> None:
    world.apply(pool(), balancer(), balancer("asks", loadBalancerIP="203.0.113.5"))
    world.apply(pool(disabled=True), balancer(port=81), balancer("asks", port=81, loadBalancerIP="203.0.113.5"))
    assert (world.row().balancer_ips, world.row("asks").balancer_ips) == (FIRST, ("203.0.113.5",))


def test_service_gets_new_lb_ip_from_pool_that_it_requests(world: World) -> None:
    world.apply(pool(), pool(20, 29, "second"), balancer())
    plan = world.apply(balancer("web", {"service.cilia.io/pool": "second"}, selector=None))
    assert world.row().balancer_ips == ("203.0.113.20",)
    assert plan.warnings == ("Service/shop/web: this change releases the address 203.0.113.1",)


def test_splitting_lb_ip_pool_keeps_service_ips(world: World) -> None:
    world.apply(pool(), balancer())
    world.apply(pool(5, 9), pool(1, 4, "low"))
    assert world.row().balancer_ips == FIRST


def test_deleting_lb_ip_pool_with_its_services_removes_allocation_cursor(world: World) -> None:
    world.apply(pool(), balancer())
    assert not any("public" in cursor for cursor in world.delete(POOL, "web").cursors)


def test_lb_ip_allocation_skips_node_addresses_and_external_ips(world: World) -> None:
    lan = address_pool(blocks=[{"cidr": "192.0.2.0/24"}])
    world.apply(lan, balancer(), service("other", port=81, externalIPs=["192.0.2.0"]))
    assert world.row().balancer_ips == ("192.0.2.3",)


def test_announced_ips_follow_lb_ip_pool_configuration(world: World) -> None:
    world.apply(pool(), balancer(externalIPs=["203.0.113.9", "198.51.100.1"]))
    for announces, addresses in ((True, (*FIRST, "203.0.113.9")), (False, ())):
        world.apply(pool(announce=announces))
        assert world.row().announced_ips == addresses


def test_third_party_lb_class_assigns_its_own_service_ips(world: World) -> None:
    foreign = balancer(loadBalancerClass="example.com/cloud")
    world.apply(pool(), foreign)
    assert (world.row().balancer_ips, world.row().pending) == ((), "waiting for example.com/cloud to assign an address")
    world.apply(foreign | {"status": {"loadBalancer": {"ingress": [{"ip": "198.51.100.1"}]}}})
    assert (world.row().balancer_ips, world.row().pending) == (("198.51.100.1",), "")
    world.apply(balancer())
    assert world.row().balancer_ips == FIRST


@pytest.mark.parametrize(
    ("first", "second", "addresses"),
    [
        (balancer("a", SHARED), balancer("b", SHARED, port=81), 1),
        (balancer("a", SHARED), balancer("b", SHARED), 2),
        (balancer("a", SHARED), balancer("b", port=81), 2),
        (balancer("a", SHARED), balancer("bank/b", SHARED | {ACROSS: "*"}, port=81), 2),
        (balancer("a", SHARED | {ACROSS: "*"}), balancer("bank/b", SHARED, port=81), 2),
        (balancer("a", SHARED | {ACROSS: "bank"}), balancer("bank/b", SHARED | {ACROSS: "*"}, port=81), 1),
        (balancer("a", SHARED, **LOCAL), balancer("b", SHARED, port=81), 2),
        (balancer("a", SHARED, **LOCAL), balancer("b", SHARED, port=81, **LOCAL), 1),
        (balancer("a", SHARED, **LOCAL), balancer("b", SHARED, port=81, selector={"a": "b"}, **LOCAL), 2),
    ],
)
def test_lb_ip_is_shared_only_by_compatible_services(
    world: World, first: Manifest, second: Manifest, addresses: int
) -> None:
    world.apply(pool(), first, second)
    assert len({each for name in world.tables.services for each in world.row(name).balancer_ips}) == addresses


def test_service_that_stops_sharing_gets_new_lb_ip(world: World) -> None:
    world.apply(pool(), balancer("a", SHARED), balancer("b", SHARED, port=81))
    world.apply(balancer("a"))
    assert (world.row("a").balancer_ips, world.row("b").balancer_ips) == (("203.0.113.2",), FIRST)
