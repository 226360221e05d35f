"""Tests that the control plane's constants equal their counterparts in the BPF programs."""

from typing import Any

import pytest

from cilia.abi import defaults, maps, offsets, structs
from cilia.abi.codec import MapLayout
from cilia.abi.enums import Identity, IdentityScope, PeerSet, PolicyLimit, PolicyPrecedence, PolicyShape
from cilia.contracts import identities
from cilia.contracts.identities import Reserved
from cilia.contracts.tables import EVERY_POD
from cilia.model.policy.engine import mapstate, port_ranges


@pytest.mark.parametrize("identity", [one for one in Identity if one < Identity.ALLOCATED])
def test_reserved_identity_ids_match_bpf_constants(identity: Identity) -> None:
    assert Reserved[identity.name].value == identity.value


def test_any_pod_wildcard_peer_id_matches_bpf_constant() -> None:
    assert PeerSet.EVERY_POD.value == EVERY_POD
    assert EVERY_POD not in set(Reserved)


def test_first_allocated_identity_matches_bpf_constant() -> None:
    assert Identity.ALLOCATED.value == identities.FIRST_ALLOCATED


@pytest.mark.parametrize(
    ("scope", "allocated"),
    [
        (IdentityScope.PREFIX, identities.prefix_range()),
        (IdentityScope.NODE, identities.node_range()),
        (0, identities.Numbering().numbers),
        (0, identities.Numbering(255).numbers),
    ],
)
def test_identity_scope_is_encoded_in_upper_bits(scope: int, allocated: range) -> None:
    assert {allocated[0] >> IdentityScope.SHIFT, allocated[-1] >> IdentityScope.SHIFT} == {scope}


def test_plain_deny_rule_has_highest_encodable_precedence() -> None:
    words = [mapstate.AUDITED_DEFAULT, mapstate.ALLOW, mapstate.AUDITED_DENY, mapstate.DENY]
    assert words == sorted(words)
    assert (words[0], words[-1]) == (min(PolicyPrecedence), max(PolicyPrecedence))
    assert structs.PolicyEntry(mapstate.DENY, 0, 0, 0, 0).pack()[:4] == b"\xff" * 4
    with pytest.raises(Exception, match="format requires"):
        structs.PolicyEntry(mapstate.DENY + 1, 0, 0, 0, 0).pack()


def test_policy_map_key_types_cover_every_port_prefix_length() -> None:
    assert PolicyShape.PROTOCOL + port_ranges.PORT_BITS == PolicyShape.PORT
    assert PolicyShape.SHAPES == PolicyShape.PORT + 1


@pytest.mark.parametrize(
    ("layout", "entries"),
    [
        (maps.POLICY_SLOTS, PolicyLimit.SLOTS),
        (maps.POLICY, PolicyLimit.ENTRIES),
        (maps.ADDRESSES, PolicyLimit.ADDRESS_BUCKETS),
    ],
)
def test_control_plane_entry_limits_equal_bpf_map_sizes(layout: MapLayout[Any, Any], entries: int) -> None:
    assert layout.max_entries == entries


def test_bpf_struct_field_offsets_match_packed_bytes() -> None:
    version = structs.PolicyVersion.unpack(bytes(8))
    slot = structs.PolicySlot(version, version._replace(revision=0x11111111), 0x22222222, 0x33333333).pack()
    for offset, expected in (
        (offsets.PolicySlotOffset.NEXT, b"\x11" * 4),
        (offsets.PolicySlotOffset.EPOCH, b"\x22" * 4),
        (offsets.PolicySlotOffset.IDENTITY, b"\x33" * 4),
    ):
        assert slot[offset : offset + 4] == expected


def test_policy_map_key_packs_policy_and_peer_ids_before_direction() -> None:
    key = structs.PolicyKey(0xAAAA, 0xBB, 1, 2, 3, 4, 5).pack()
    assert key[: offsets.PolicyKeyOffset.DIRECTION] == b"\xaa\xaa\xbb"
    assert key[offsets.PolicyKeyOffset.DIRECTION] == 1


def test_pod_gateway_mac_is_locally_administered_unicast() -> None:
    assert len(defaults.GATEWAY_MAC) == 6
    assert defaults.GATEWAY_MAC[0] & 0b11 == 0b10
