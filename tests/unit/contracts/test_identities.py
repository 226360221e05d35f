"""Tests that identity ranges do not overlap, and how identity and protocol numbers are
classified.
"""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.contracts.direction import Direction
from cilia.contracts.identities import (
    CLUSTER_ID_BITS,
    FIRST_ALLOCATED,
    NODE_SCOPE,
    PREFIX_SCOPE,
    Numbering,
    Reserved,
    is_pod,
    is_remote_node,
    is_reserved,
    node_range,
    prefix_range,
)
from cilia.contracts.ids import Identity
from cilia.contracts.labels import Label
from cilia.contracts.protocols import TRANSPORTS, IpProtocol, protocol_name, protocol_number

VXLAN_BITS = 24


@pytest.mark.parametrize("bits", CLUSTER_ID_BITS)
def test_identity_ranges_never_overlap_for_any_cluster_id_width(bits: int) -> None:
    """The ranges of all clusters, their unknown pods, and the other scopes do not overlap."""
    clusters = [Numbering(cluster, bits) for cluster in range(1 << bits)]
    unknown = [range(each.unknown_pod, each.unknown_pod + 1) for each in clusters[1:]]
    ranges = [range(FIRST_ALLOCATED), *(each.numbers for each in clusters), *unknown, prefix_range(), node_range()]
    assert all(ranges)
    assert all(one[-1] < other[0] for one, other in pairwise(sorted(ranges, key=lambda each: each[0])))


@given(bits=st.sampled_from(CLUSTER_ID_BITS), data=st.data())
def test_identity_encodes_cluster_id_and_fits_24_bits(bits: int, data: st.DataObject) -> None:
    """Includes the lowest and the highest identity for each width of the cluster ID."""
    numbering = Numbering(data.draw(st.integers(0, (1 << bits) - 1)), bits)
    numbers = numbering.numbers
    for identity in (numbers[0], numbers[-1], data.draw(st.integers(numbers[0], numbers[-1])), numbering.unknown_pod):
        assert identity >> numbering.shift == numbering.cluster_id
        assert identity < 1 << VXLAN_BITS
        assert is_pod(Identity(identity))
        assert not is_remote_node(Identity(identity))


def test_first_cluster_identity_range_starts_after_reserved_identities() -> None:
    assert Numbering().numbers[0] == FIRST_ALLOCATED
    assert Numbering().numbers[-1] == 65_535
    assert all(is_reserved(Identity(each)) for each in Reserved)
    assert not is_reserved(Identity(FIRST_ALLOCATED))


def test_cidr_and_node_identities_lie_outside_vxlan_vni_range() -> None:
    assert min(prefix_range()[0], node_range()[0]) >= 1 << VXLAN_BITS
    assert all(number & ~(PREFIX_SCOPE | 0xFFFFFF) == 0 for number in (prefix_range()[0], prefix_range()[-1]))
    assert all(number & ~(NODE_SCOPE | 0xFFFFFF) == 0 for number in (node_range()[0], node_range()[-1]))
    assert PREFIX_SCOPE not in prefix_range(), "0 in a scope is nobody"
    assert NODE_SCOPE not in node_range()


def test_remote_node_check_covers_reserved_and_labelled_node_identities() -> None:
    assert is_remote_node(Identity(Reserved.REMOTE_NODE))
    assert is_remote_node(Identity(node_range()[0]))
    assert is_remote_node(Identity(node_range()[-1]))
    assert not any(is_remote_node(Identity(each)) for each in Reserved if each is not Reserved.REMOTE_NODE)
    assert not is_remote_node(Identity(prefix_range()[-1]))


@pytest.mark.parametrize(
    ("identity", "number", "label"),
    [
        (Reserved.HOST, 1, "reserved:host"),
        (Reserved.WORLD, 2, "reserved:world"),
        (Reserved.REMOTE_NODE, 6, "reserved:remote-node"),
        (Reserved.KUBE_APISERVER, 7, "reserved:kube-apiserver"),
        (Reserved.WORLD_IPV4, 9, "reserved:world-ipv4"),
        (Reserved.WORLD_IPV6, 10, "reserved:world-ipv6"),
    ],
)
def test_reserved_identities_have_ciliums_numbers_and_labels(identity: Reserved, number: int, label: str) -> None:
    assert (identity, identity.label) == (number, label)
    assert Label.parse(label).source == "reserved"


def test_labels_of_reserved_identities_are_distinct() -> None:
    assert len({each.label for each in Reserved}) == len(Reserved)


@pytest.mark.parametrize("protocol", IpProtocol)
def test_protocol_name_and_number_round_trip(protocol: IpProtocol) -> None:
    assert protocol_name(protocol) == protocol.name
    assert protocol_number(protocol.name) == protocol_number(protocol.name.lower()) == protocol
    assert protocol_number(str(int(protocol))) == protocol


@given(st.integers(0, 255))
def test_unnamed_protocol_is_shown_as_number(number: int) -> None:
    assert protocol_number(protocol_name(number)) == number


@pytest.mark.parametrize("text", ["", "QUIC", "256", "-1", "6.0", "tcp ", "0x6"])
def test_unknown_protocol_error_lists_valid_protocols(text: str) -> None:
    with pytest.raises(ValueError, match="one of ICMP, IGMP, IPIP, TCP, ") as caught:
        protocol_number(text)
    assert repr(text) in str(caught.value)


def test_transport_protocols_have_ports_and_icmp_has_none() -> None:
    assert set(TRANSPORTS) == {"TCP", "UDP", "SCTP"}
    assert all(TRANSPORTS[name].name == name for name in TRANSPORTS)


def test_traffic_direction_is_derived_from_egress_flag() -> None:
    assert [Direction.of(flag) for flag in (True, False)] == [Direction.EGRESS, Direction.INGRESS]
    assert [f"{each}" for each in Direction] == ["ingress", "egress"]
