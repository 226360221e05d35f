import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.contracts.ids import NodeName
from cilia.runtime.errors import BadConfig
from services.ipam.errors import PoolExhausted
from services.ipam.pools import AddressPool, choose_block, parse_pools, with_reservations

N1 = NodeName("n1")


def pool(text: str = "default=10.244.0.0/16/26") -> AddressPool:
    (only,) = parse_pools([text]).values()
    return only


def blocks(of: AddressPool) -> list[str]:
    return [each.block(index) for each in of.ranges for index in range(each.blocks)]


def test_ipam_pool_is_split_into_equal_sized_pod_cidrs() -> None:
    assert pool().blocks == 1024
    assert [blocks(pool())[index] for index in (0, 1, 1023)] == ["10.244.0.0/26", "10.244.0.64/26", "10.244.255.192/26"]


def test_ipv6_ipam_pool_allocates_without_enumerating_all_cidrs() -> None:
    wide = pool("six=fd00::/8/64")
    assert wide.blocks == 2**56
    assert wide.contains(choose_block(wide, N1, taken=set()))


def test_pod_cidrs_of_removed_nodes_are_allocated_last() -> None:
    tiny = pool("tiny=10.0.0.0/24/26")
    *remembered, free = blocks(tiny)
    assert choose_block(tiny, N1, taken=set(), remembered=set(remembered)) == free
    assert choose_block(tiny, N1, taken={free}, remembered=set(remembered)) in remembered


def test_ipam_pool_uses_next_cidr_when_earlier_cidrs_are_full() -> None:
    growing, taken, absent = pool("growing=10.9.0.0/25+10.1.0.0/26+10.5.0.0/24/27"), set[str](), {"10.9.0.32/27"}
    order = []
    for _ in range(growing.blocks):
        order.append(choose_block(growing, N1, taken=taken, remembered=absent))
        taken.add(order[-1])
    assert [cidr[:4] for cidr in order] == 3 * ["10.9"] + 2 * ["10.1"] + 8 * ["10.5"] + ["10.9"]
    assert taken == set(blocks(growing))
    with pytest.raises(PoolExhausted, match=r"all 14 blocks of /27 in 10\.9\.0\.0/25, 10\.1\.0\.0/26, 10\.5"):
        choose_block(growing, N1, taken=taken)


@given(st.integers(0, 4), st.text("abc", min_size=1))
def test_every_pod_cidr_is_allocated_once_before_ipam_pool_is_exhausted(bits: int, name: str) -> None:
    small = pool(f"small=10.0.0.0/24/{24 + bits}")
    taken: set[str] = set()
    for _ in range(small.blocks):
        block = choose_block(small, NodeName(name), taken=taken, remembered={blocks(small)[0]})
        assert block not in taken
        taken.add(block)
    with pytest.raises(PoolExhausted, match=rf"'small' is exhausted: all {small.blocks} blocks of /{24 + bits}"):
        choose_block(small, NodeName(name), taken=taken)


@pytest.mark.parametrize(
    "texts",
    [
        [],
        ["default"],
        ["default=10.0.0.0/8"],
        ["default=10.0.0.1/8/24"],
        ["default=10.0.0.0/33/34"],
        ["default=10.0.0.0/24/16"],
        ["default=10.0.0.0/24/31"],
        ["default=10.0.0.0/24/x"],
        ["default=fd00::/64/127"],
        ["Default=10.0.0.0/16/26"],
        ["=10.0.0.0/16/26"],
        ["a=10.0.0.0/16/26", "a=10.1.0.0/16/26"],
        ["a=10.0.0.0/16+fd00::/48/26"],
        ["a=10.0.0.0/16+/26"],
        ["a=10.0.0.0/16+10.1.0.0/26"],
    ],
)
def test_invalid_ipam_pool_error_names_setting_and_value(texts: list[str]) -> None:
    with pytest.raises(BadConfig) as caught:
        parse_pools(texts)
    assert caught.value.field == "pools"
    assert caught.value.value == (texts[-1] if texts else "")


def test_overlapping_ipam_pools_error_names_the_pools() -> None:
    with pytest.raises(BadConfig, match=r"a=10.0.0.0/8 and b=10.1.0.0/16.*overlap"):
        parse_pools(["a=10.0.0.0/8/26", "b=10.1.0.0/16/26", "c=fd00::/48/64"])
    with pytest.raises(BadConfig, match=r"a=10.0.0.0/16 and a=10.0.0.0/24.*overlap"):
        parse_pools(["a=10.0.0.0/16+10.0.0.0/24/26"])


def test_pod_cidrs_entirely_inside_excluded_range_are_never_allocated() -> None:
    pools = parse_pools(["a=10.1.0.0/24/26", "six=fd00::/48/64"])
    kept = with_reservations(pools, reserved=["10.1.0.64/26", "10.1.0.5"], excluded=["fd00::/49"])
    assert blocks(kept["a"]) == ["10.1.0.0/26", "10.1.0.128/26", "10.1.0.192/26"]
    assert kept["a"].row.reserved == ("10.1.0.64/26", "10.1.0.5/32")
    assert (kept["six"].blocks, kept["six"].ranges[0].block(0)) == (2**15, "fd00:0:0:8000::/64")
    taken: set[str] = set()
    while len(taken) < 3:
        taken.add(choose_block(kept["a"], NodeName("n1"), taken=taken))
    with pytest.raises(PoolExhausted, match="all 3 blocks"):
        choose_block(kept["a"], NodeName("n1"), taken=taken)


@pytest.mark.parametrize(
    ("text", "reason"), [("10.2.0.1", "is not in any of"), ("10.1.0.1/24", "host bits"), ("x", "x")]
)
def test_excluded_ip_range_must_lie_within_ipam_pool(text: str, reason: str) -> None:
    with pytest.raises(BadConfig, match=reason) as caught:
        with_reservations(parse_pools(["a=10.1.0.0/24/26"]), reserved=[], excluded=[text])
    assert "excluded" in str(caught.value)
