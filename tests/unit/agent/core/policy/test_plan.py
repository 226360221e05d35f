from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyEntry, PolicyKey
from services.agent.core.policy.instructions import (
    UNREALISED,
    DeleteEntries,
    Entries,
    PutEntries,
    RealisedPolicy,
    StoreVersion,
    Version,
    no_wildcard_directions,
    shape_of,
    shapes_of,
)
from services.agent.core.policy.plan import SlotChange, can_update_in_place, inherit_entries, plan

ALLOW = PolicyEntry(deny=False, precedence=1)
DENY = PolicyEntry(deny=True, precedence=2)


def port(identity: int, number: int = 80, *, egress: bool = False) -> PolicyKey:
    return PolicyKey(egress, Identity(identity), 6, number, 16)


def realised(entries: Entries, revision: int = 3) -> RealisedPolicy:
    return RealisedPolicy(Version(revision, 0, shapes_of(entries), named_only=no_wildcard_directions(entries)), entries)


def change(before: RealisedPolicy, desired: Entries, slot: int = 1) -> SlotChange:
    return SlotChange(slot, Identity(1000 + slot), before, desired)


def test_policy_map_key_types_match_bpf_header() -> None:
    assert shape_of(PolicyKey(False, Identity(0), 0, 0, 0)) == 0
    assert shape_of(PolicyKey(False, Identity(0), 6, 0, 0)) == 1
    assert shape_of(port(0)) == 17


def test_first_policy_of_identity_writes_map_entries_before_activating_them() -> None:
    steps = plan([change(UNREALISED, {port(0): ALLOW})], policy_epoch=0, free=10)
    assert steps.visible == (
        PutEntries(1, 1, {port(0): ALLOW}),
        StoreVersion(1, Version(1, 1, 1 << 17, named_only=0b10)),
    )
    assert steps.cleanup == ()


def test_new_identity_without_policy_entries_gets_deny_all() -> None:
    steps = plan([change(UNREALISED, {})], policy_epoch=0, free=0)
    assert steps.visible == (StoreVersion(1, Version(1, 1, 0, named_only=0b11)),)


def test_new_peer_is_added_to_policy_map_in_place_without_revision_bump() -> None:
    old = {port(300): ALLOW}
    steps = plan([change(realised(old), {**old, port(301): ALLOW})], policy_epoch=0, free=10)
    assert steps.visible == (PutEntries(1, 0, {port(301): ALLOW}),)
    assert steps.after[1].version.revision == 3


def test_removing_peer_from_policy_map_in_place_reevaluates_flows() -> None:
    old = {port(300): ALLOW, port(301): ALLOW}
    steps = plan([change(realised(old), {port(300): ALLOW})], policy_epoch=0, free=0)
    assert steps.visible == (
        DeleteEntries(1, 0, frozenset({port(301)})),
        StoreVersion(1, Version(4, 0, 1 << 17, named_only=0b11)),
    )


def test_new_port_for_existing_peer_does_not_count_as_peer_only_policy_change() -> None:
    assert not can_update_in_place({port(300): ALLOW}, {port(300): ALLOW, port(300, 81): ALLOW})


def test_wildcard_deny_prevents_in_place_policy_map_update() -> None:
    assert not can_update_in_place({port(0): DENY}, {port(0): DENY, port(300): ALLOW})


def test_unchanged_policy_causes_no_map_writes() -> None:
    old = {port(300): ALLOW}
    assert plan([change(realised(old), dict(old))], policy_epoch=0, free=0).visible == ()


def test_oversized_policy_is_rejected_and_others_are_applied() -> None:
    steps = plan(
        [change(UNREALISED, {port(0): ALLOW, port(1): ALLOW}), change(UNREALISED, {port(0): ALLOW}, slot=2)],
        policy_epoch=0,
        free=1,
    )
    assert [str(error) for error in steps.refused] == [
        "policy of identity 1001 needs 2 entries, but map cilia_policy has 1 free"
    ]
    assert list(steps.after) == [2]


def test_new_identity_inherits_policy_entries_of_its_parent_identity() -> None:
    entries = {port(9): ALLOW, port(9, 443, egress=True): DENY, port(300): ALLOW, port(5): DENY}
    heirs = {Identity(70): Identity(9), Identity(71): Identity(9), Identity(5): Identity(9), Identity(72): Identity(8)}
    expected = {port(heir): ALLOW for heir in (70, 71)} | {port(heir, 443, egress=True): DENY for heir in (70, 71)}
    assert inherit_entries(entries, heirs) == expected
