from collections.abc import Callable, Iterable
from ipaddress import ip_address, ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.contracts.tables import Pool
from services.agent.base.errors import AddressTaken, BadField, PoolExhausted, UnknownBlock
from services.agent.core.node.pool import (
    LOW_WATER,
    REUSE_DELAY_SECONDS,
    SPARE_SECONDS,
    Addresses,
    AddressPool,
    AddressRequest,
)


def pool_of(*blocks: str) -> AddressPool:
    return granted(*blocks, versions={ip_network(block).version for block in blocks})


def granted(*blocks: str, versions: Iterable[int]) -> AddressPool:
    pool = AddressPool(versions)
    for block in blocks:
        pool.add_block(block)
    return pool


def holding(*addresses: str) -> Addresses:
    return Addresses(*addresses)


def test_first_pod_cidr_address_is_reserved_for_gateway() -> None:
    pool = pool_of("10.1.0.0/29")
    assert pool.gateways == ("10.1.0.1", "")
    assert [pool.allocate().ipv4 for _ in range(5)] == [f"10.1.0.{n}" for n in range(2, 7)]


def test_a_pod_gets_one_address_of_each_family() -> None:
    pool = pool_of("10.1.0.0/29", "fd00:1::/64")
    assert pool.gateways == ("10.1.0.1", "fd00:1::1")
    assert [pool.allocate(), pool.allocate()] == [("10.1.0.2", "fd00:1::2"), ("10.1.0.3", "fd00:1::3")]


def test_disabled_ip_family_is_not_allocated() -> None:
    pool = granted("10.1.0.0/29", "fd00:1::/64", versions=[6])
    assert (pool.allocate(), pool.missing_families()) == (("", "fd00:1::2"), ())


def test_pod_ip_pool_exhaustion_error_includes_usage_count() -> None:
    pool = pool_of("10.1.0.0/30")
    pool.allocate()
    with pytest.raises(PoolExhausted, match=r"1 in use in 10\.1\.0\.0/30"):
        pool.allocate()


def test_dual_stack_pod_gets_no_ip_if_one_family_is_exhausted() -> None:
    pool = pool_of("10.1.0.0/30", "fd00:1::/64")
    pool.allocate()
    free = pool.free(6)
    assert pool.missing_families() == (4,)
    with pytest.raises(PoolExhausted):
        pool.allocate()
    assert pool.free(6) == free


def test_additional_pod_cidr_reserves_no_gateway_address() -> None:
    pool = pool_of("10.1.0.0/30")
    pool.allocate()
    pool.add_block("10.2.0.0/30")
    assert [pool.allocate().ipv4, pool.allocate().ipv4] == ["10.2.0.1", "10.2.0.2"]


def test_released_pod_ip_is_reused_last() -> None:
    pool = pool_of("10.1.0.0/29")
    back = pool.allocate()
    pool.release(back)
    assert [pool.allocate() for _ in range(5)][-1] == back


@pytest.mark.parametrize(("block", "claimed"), [("10.1.0.0/29", "10.1.0.2"), ("fd00::/64", "fd00::2")])
def test_claimed_pod_ip_is_not_allocated_until_released(block: str, claimed: str) -> None:
    version = ip_address(claimed).version
    pool = pool_of(block)
    before = pool.free(version)
    held = holding(claimed) if version == 4 else holding("", claimed)
    pool.claim(held)
    pool.claim(held)
    assert pool.free(version) == before - 1
    assert held != pool.allocate()
    pool.release(held)
    pool.release(held)
    assert pool.free(version) == before - 1


def test_ip_claimed_before_its_pod_cidr_is_granted_is_not_reallocated() -> None:
    pool = AddressPool([4])
    with pytest.raises(UnknownBlock, match=r"address 10\.1\.0\.2"):
        pool.claim(holding("10.1.0.2"))
    pool.add_block("10.1.0.0/29")
    assert pool.free(4) == 4
    assert pool.allocate() == holding("10.1.0.3")


def test_claimed_then_released_pod_ip_is_allocated_only_once() -> None:
    pool = pool_of("10.1.0.0/29")
    pool.claim(holding("10.1.0.4"))
    pool.release(holding("10.1.0.4"))
    given_out = [pool.allocate().ipv4 for _ in range(5)]
    assert given_out == ["10.1.0.2", "10.1.0.3", "10.1.0.5", "10.1.0.6", "10.1.0.4"]


def test_new_pod_cidr_is_requested_before_node_runs_out_of_ips() -> None:
    pool = pool_of("10.1.0.0/27", "fd00::/64")
    while pool.free(4) >= LOW_WATER:
        assert pool.low_families == ()
        pool.allocate()
    assert pool.low_families == (4,)


def test_new_pod_cidr_is_preferred_over_reusing_just_freed_ip() -> None:
    now = 0.0
    pool = AddressPool([4], lambda: now)
    pool.add_block("10.1.0.0/27")
    held = [pool.allocate() for _ in range(pool.free(4) - LOW_WATER)]
    assert not pool.low_families
    pool.release(held[0])
    pool.allocate()
    assert pool.free(4) == LOW_WATER
    assert pool.low_families
    now = REUSE_DELAY_SECONDS
    assert not pool.low_families


@given(st.lists(st.booleans(), max_size=60))
def test_pod_ip_is_never_allocated_twice(steps: list[bool]) -> None:
    pool = pool_of("10.1.0.0/28", "10.9.0.0/29", "fd00::/124", "fd00:9::/125")
    held: list[Addresses] = []
    size = pool.free(4)
    for take in steps:
        if take and not pool.missing_families():
            addresses = pool.allocate()
            assert not {*addresses} & {address for each in held for address in each}
            held.append(addresses)
        elif held:
            pool.release(held.pop(0))
        assert pool.free(4) == pool.free(6) == size - len(held)
    assert pool.used == 2 * len(held)


def test_node_stops_allocating_ips_from_pod_cidr_it_lost() -> None:
    pool = pool_of("10.1.0.0/29", "10.2.0.0/29")
    taken = [pool.allocate() for _ in range(8)]
    back = taken.pop(0)
    pool.release(back)
    pool.set_blocks(["10.2.0.0/29"])
    assert (pool.blocks, pool.gateways.ipv4) == (("10.2.0.0/29",), "10.2.0.1")
    assert [pool.is_lost(each) for each in taken] == [True] * 4 + [True, False, False]  # 10.2.0.1 is the gateway
    assert [pool.allocate().ipv4 for _ in range(pool.free(4))] == ["10.2.0.4", "10.2.0.5", "10.2.0.6"]


def test_setting_same_pod_cidrs_again_leaves_ip_allocator_unchanged() -> None:
    pool = pool_of("10.1.0.0/29", "fd00:1::/64")
    pool.allocate()
    free = pool.free(4), pool.free(6)
    pool.set_blocks(pool.blocks)
    assert (pool.free(4), pool.free(6)) == free
    assert pool.allocate() == ("10.1.0.3", "fd00:1::3")


def test_regranted_pod_cidr_keeps_existing_pod_addresses_reserved() -> None:
    pool = pool_of("10.1.0.0/29")
    held = [pool.allocate(), pool.allocate()]
    pool.set_blocks([])
    assert (pool.free(4), [pool.is_lost(each) for each in held]) == (0, [True, True])
    pool.set_blocks(["10.1.0.0/29"])
    assert [pool.is_lost(each) for each in held] == [False, False]
    assert [pool.allocate().ipv4 for _ in range(pool.free(4))] == ["10.1.0.4", "10.1.0.5", "10.1.0.6"]


RULES = {
    "default": Pool("10.1.0.0/16", 28, reserved=("10.1.0.4/30",), excluded=("10.1.0.9/32",)),
    "blue": Pool("10.2.0.0/16", 28),
}


def with_rules(*blocks: str, clock: Callable[[], float] = lambda: 0.0) -> AddressPool:
    pool = AddressPool([4], clock)
    pool.set_pools(RULES, ["default"])
    pool.set_blocks(blocks)
    return pool


def test_reserved_pod_ips_are_allocated_only_on_explicit_request() -> None:
    pool = with_rules("10.1.0.0/28")
    given = [pool.allocate().ipv4 for _ in range(pool.free(4))]
    assert given == [f"10.1.0.{n}" for n in (2, 3, 8, 10, 11, 12, 13, 14)]
    assert pool.allocate(AddressRequest(fixed={4: "10.1.0.5"})) == holding("10.1.0.5")


@pytest.mark.parametrize(
    ("address", "reason"),
    [
        ("10.1.0.1", "gateway"),
        ("10.1.0.0", "first or last"),
        ("10.1.0.15", "first or last"),
        ("10.1.0.9", "excludes"),
        ("10.1.0.2", "another pod"),
        ("fd00::2", "no IPv6"),
    ],
)
def test_unavailable_static_pod_ip_is_rejected_with_reason(address: str, reason: str) -> None:
    pool = with_rules("10.1.0.0/28")
    pool.allocate()
    with pytest.raises(AddressTaken, match=reason):
        pool.allocate(AddressRequest(fixed={ip_address(address).version: address}))


def test_named_ip_pool_serves_only_pods_that_select_it() -> None:
    pool, blue = with_rules("10.1.0.0/28", "10.2.0.0/28"), AddressRequest(pools={4: "blue"})
    assert pool.allocate(blue) == holding("10.2.0.1")
    while not pool.missing_families():
        assert pool.allocate().ipv4.startswith("10.1.0.")
    assert (pool.missing_families(blue), pool.missing_families(AddressRequest(pools={4: "default"}))) == ((), (4,))
    with pytest.raises(BadField, match=r"cilia.io/pool=red.*default, blue"):
        pool.allocate(AddressRequest(pools={4: "red"}))


def test_pod_ip_reservation_takes_effect_immediately() -> None:
    pool = with_rules("10.1.0.0/28")
    first = pool.allocate()
    free = pool.free(4)
    pool.set_pools({"default": Pool("10.1.0.0/16", 28, excluded=("10.1.0.0/29",))}, ["default"])
    pool.release(first)
    assert (pool.free(4), pool.allocate().ipv4) == (7, "10.1.0.8")
    pool.set_pools(RULES, ["default"])
    assert pool.free(4) == free


def test_idle_pod_cidr_is_released_only_if_other_cidrs_have_free_ips() -> None:
    now = 0.0
    pool = with_rules("10.1.0.0/26", "10.1.0.64/28", "10.2.0.0/28", clock=lambda: now)
    blue = pool.allocate(AddressRequest(pools={4: "blue"}))
    now = SPARE_SECONDS
    assert pool.find_spare_block() == "10.1.0.64/28"  # not the gateway's, nor one with a pod
    pool.drop_block("10.1.0.64/28")
    assert pool.find_spare_block() is None
    pool.release(blue)
    assert pool.find_spare_block() is None
    now += SPARE_SECONDS
    assert pool.find_spare_block() == "10.2.0.0/28"
    pool.set_blocks(["10.1.0.64/28", "10.1.0.128/28"])
    now += SPARE_SECONDS
    assert pool.find_spare_block() is None  # the rest would be too little
