from ipaddress import ip_address, ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from services.agent.base.address import Prefix, ip_text, ip_to_int, pack_ip, prefix, unpack_ip


def test_ipv4_is_represented_as_ipv4_mapped_ipv6() -> None:
    assert ip_to_int("192.0.2.1") == int(ip_address("::ffff:192.0.2.1"))
    assert ip_to_int("fd00::1") == int(ip_address("fd00::1"))
    assert prefix("192.0.2.0/24") == Prefix(ip_to_int("192.0.2.0"), 120)
    assert prefix("fd00::/64") == Prefix(ip_to_int("fd00::"), 64)
    assert prefix("0.0.0.0/0").length == 96


@given(st.ip_addresses().filter(lambda address: "::ffff:" not in str(address)))
def test_ip_address_round_trips_through_integer_and_bytes(address: object) -> None:
    assert ip_text(ip_to_int(str(address))) == str(address)
    assert unpack_ip(pack_ip(ip_to_int(str(address)))) == ip_to_int(str(address))


@given(st.ip_addresses(v=4), st.integers(0, 32), st.ip_addresses(v=4))
def test_ipv4_mapped_prefix_contains_same_addresses_as_original_cidr(one: object, length: int, other: object) -> None:
    network = ip_network((str(one), length), strict=False)
    address, bits = prefix(str(network))
    assert (ip_to_int(str(other)) >> (128 - bits) == address >> (128 - bits)) == (other in network)


@pytest.mark.parametrize("bad", ["", "nowhere", "10.0.0.0/8", "fd00::/64"])
def test_invalid_ip_address_is_rejected(bad: str) -> None:
    with pytest.raises(ValueError, match="does not appear to be"):
        ip_to_int(bad)


@given(st.integers(0, 32), st.integers(0, 32), st.integers(0, 2**32 - 1), st.integers(0, 2**32 - 1))
def test_ip_prefix_contains_exactly_its_subnets(length: int, inner_length: int, one: int, other: int) -> None:
    outer = ip_network((one, length), strict=False)
    inner = ip_network((one >> 1 if other % 2 else other, inner_length), strict=False)
    assert prefix(str(outer)).holds(prefix(str(inner))) == inner.subnet_of(outer)  # type: ignore[arg-type]


def test_ipv6_default_prefix_contains_both_families() -> None:
    assert prefix("::/0").holds(prefix("10.0.0.0/8"))
    assert not prefix("0.0.0.0/0").holds(prefix("2001:db8::/32"))
