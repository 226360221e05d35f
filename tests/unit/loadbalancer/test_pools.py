"""Tests LB-IPAM: which address each Service gets, when it stays pending, and when addresses are
shared.
"""

from typing import Any

import pytest

from cilia.kvstore import EtcdConfig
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
def test_a_service_says_why_it_waits_and_is_served_with_the_pool(
    world: World, before: list[Manifest], reason: str
) -> None:
    world.apply(*before, balancer())
    assert (world.row().balancer_ips, world.row().pending) == ((), f"no IPv4 address: {reason}")
    world.apply(pool())
    assert (len(world.row().balancer_ips), world.row().pending) == (1, "")


def test_an_address_stays_with_its_holder_through_restarts(world: World) -> None:
    """The pending service is older and sorts first, but must not take the address."""
    world.apply(pool(1, 1), service("a"), balancer("b"))
    world.apply(balancer("a"))
    for port in range(1, 21):
        world.cache = world.restarted()
        world.apply()
        world.apply(balancer("a", port=port), balancer("b", port=port))
        assert (world.row("a").balancer_ips, world.row("b").balancer_ips) == ((), FIRST)


def test_a_freed_address_goes_to_the_oldest_and_not_to_a_newcomer(world: World) -> None:
    world.apply(pool(1, 1), balancer("holder"), balancer("z"), balancer("a"))
    world.apply(balancer("new"), service("holder"))
    assert [world.row(name).balancer_ips for name in ("z", "a", "new")] == [FIRST, (), ()]


def test_more_who_wait_than_a_transaction_takes_are_served_in_rounds() -> None:
    world = World(etcd=EtcdConfig(max_txn_ops=16))
    world.apply(*(balancer(f"s{number}") for number in range(20)))
    assert len(world.apply(pool(1, 20)).writes) <= 14
    assert world.cache.catalog.pending
    world.apply()
    assert not world.cache.catalog.pending


def test_one_family_is_served_while_the_other_waits(world: World) -> None:
    world.apply(pool(), balancer(ipFamilyPolicy="RequireDualStack"))
    assert "no IPv6 address" in world.row().pending
    world.apply(address_pool("six", blocks=[{"cidr": "2001:db8::/32"}]))
    assert world.row().balancer_ips == (*FIRST, "2001:db8::")


def test_a_label_does_not_pass_for_the_namespace(world: World) -> None:
    labels = {"io.kubernetes.service.namespace": "bank"}
    forged = balancer()
    forged["metadata"]["labels"] = labels
    world.apply(pool(serviceSelector={"matchLabels": labels}), forged, balancer("bank/web"))
    assert (world.row().balancer_ips, world.row("bank/web").balancer_ips) == ((), FIRST)


def test_a_disabled_pool_takes_nothing_away(world: World) -> None:
    world.apply(pool(), balancer(), balancer("asks", loadBalancerIP="203.0.113.5"))
    world.apply(pool(disabled=True), balancer(port=81), balancer("asks", port=81, loadBalancerIP="203.0.113.5"))
    assert (world.row().balancer_ips, world.row("asks").balancer_ips) == (FIRST, ("203.0.113.5",))


def test_a_service_moves_to_the_pool_that_it_names(world: World) -> None:
    world.apply(pool(), pool(20, 29, "second"), balancer())
    plan = world.apply(balancer("web", {"service.cilia.io/pool": "second"}, selector=None))
    assert world.row().balancer_ips == ("203.0.113.20",)
    assert plan.warnings == ("Service/shop/web: this change releases the address 203.0.113.1",)


def test_a_pool_is_split_under_its_services(world: World) -> None:
    world.apply(pool(), balancer())
    world.apply(pool(5, 9), pool(1, 4, "low"))
    assert world.row().balancer_ips == FIRST


def test_a_pool_goes_together_with_its_services_and_leaves_no_cursor(world: World) -> None:
    world.apply(pool(), balancer())
    assert not any("public" in cursor for cursor in world.delete(POOL, "web").cursors)


def test_addresses_of_nodes_and_external_ones_are_passed_over(world: World) -> None:
    lan = address_pool(blocks=[{"cidr": "192.0.2.0/24"}])
    world.apply(lan, balancer(), service("other", port=81, externalIPs=["192.0.2.0"]))
    assert world.row().balancer_ips == ("192.0.2.3",)


def test_announcements_follow_the_pool(world: World) -> None:
    world.apply(pool(), balancer(externalIPs=["203.0.113.9", "198.51.100.1"]))
    for announces, addresses in ((True, (*FIRST, "203.0.113.9")), (False, ())):
        world.apply(pool(announce=announces))
        assert world.row().announced_ips == addresses


def test_another_balancer_gives_the_address_of_its_services(world: World) -> None:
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
def test_sharing(world: World, first: Manifest, second: Manifest, addresses: int) -> None:
    world.apply(pool(), first, second)
    assert len({each for name in world.tables.services for each in world.row(name).balancer_ips}) == addresses


def test_who_stops_sharing_moves_and_the_other_stays(world: World) -> None:
    world.apply(pool(), balancer("a", SHARED), balancer("b", SHARED, port=81))
    world.apply(balancer("a"))
    assert (world.row("a").balancer_ips, world.row("b").balancer_ips) == (("203.0.113.2",), FIRST)
