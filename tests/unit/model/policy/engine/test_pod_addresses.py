"""Tests matching an identity's pod addresses against CIDR blocks, compared with checking each
address.
"""

from ipaddress import ip_network

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.model.policy.engine.pod_addresses import PodAddresses
from cilia.model.policy.engine.rules import Block
from tests.property.examples import examples

ADDRESSES = ("10.0.0.0", "10.0.0.255", "10.0.1.0", "10.1.0.1", "192.0.2.1", "255.255.255.255", "fd00::1", "fd00::1:1")
BLOCKS = ("0.0.0.0/0", "10.0.0.0/8", "10.0.0.0/24", "10.0.0.128/25", "10.0.1.0/32", "fd00::/64", "::/0", "fd00::1/128")
addresses = st.sets(st.sampled_from(ADDRESSES))
blocks = st.builds(
    lambda cidr, holes: Block(ip_network(cidr), tuple(map(ip_network, holes))),
    st.sampled_from(BLOCKS),
    st.lists(st.sampled_from(BLOCKS), max_size=2),
)


@settings(max_examples=examples(200), deadline=None)
@given(st.lists(st.tuples(addresses, addresses), max_size=4), blocks)
def test_cidr_matches_identity_only_if_it_contains_all_its_pod_ips(
    history: list[tuple[set[str], set[str]]], block: Block
) -> None:
    held, expected = PodAddresses(), set[str]()
    for added, removed in history:
        held.exchange(added, removed)
        expected = expected - removed | added
    prefixes = {ip_network(each) for each in expected}
    assert (set(held), len(held)) == (prefixes, len(prefixes))
    concerned = [prefix for prefix in prefixes if prefix.version == block.cidr.version]
    assert held.are_within(block) == (bool(concerned) and all(map(block.holds, concerned)))


def test_adding_and_removing_pod_ips_of_identity_is_idempotent() -> None:
    held = PodAddresses(("10.0.0.1", "10.0.0.1"))
    held.exchange(("10.0.0.1",), ("10.0.0.2",))
    assert list(held) == [ip_network("10.0.0.1")]
    assert (ip_network("10.0.0.1") in held, "10.0.0.1" in held) == (True, False)


@pytest.mark.parametrize(("came", "moves"), [("10.0.0.5", False), ("10.0.0.1", True), ("fd00::1", True)])
def test_pod_ip_range_of_identity_changes_only_for_new_lowest_or_highest_ip(came: str, moves: bool) -> None:
    held = PodAddresses(("10.0.0.4", "10.0.0.9"))
    before = held.outermost
    held.exchange((came,), ())
    assert (held.outermost != before) is moves
