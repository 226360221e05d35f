"""Tests the agent's writes to policy maps, and that a restarted agent completes an interrupted
update.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.abi import maps
from cilia.abi.enums import ChangePart
from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.kernel.datapath.errors import MapFull
from services.agent.core.policy.instructions import (
    UNREALISED,
    AwaitGracePeriod,
    Entries,
    Instruction,
    PutEntries,
    RealisedPolicy,
    StoreIdentity,
    StoreVersion,
    Version,
)
from services.agent.core.policy.maps import PolicyMaps
from services.agent.core.policy.plan import SlotChange, plan, plan_release
from tests.unit.agent.core.policy.test_reconciler import ALLOW, DENY, WEB, port
from tests.unit.agent.maps import FakeObjects

OLD: dict[int, Entries] = {1: {port(): ALLOW}, 2: {port(80, 300): ALLOW, port(80, 301): ALLOW}}
NEW: dict[int, Entries] = {1: {port(): DENY, port(81): ALLOW}, 2: {port(8080, 300): ALLOW, port(80, 301): ALLOW}}


def open_maps(objects: FakeObjects) -> PolicyMaps:
    return PolicyMaps(objects.loaded)


@pytest.fixture
def objects() -> FakeObjects:
    return FakeObjects(cilia_policy_slots=8, cilia_policy=20)


def realised(maps: PolicyMaps) -> dict[int, RealisedPolicy]:
    return {slot: found.realised for slot, found in maps.read().items()}


def steps(maps: PolicyMaps, desired: dict[int, Entries]) -> list[Instruction]:
    """Return the instructions from what the maps hold to what is desired, without grace periods."""
    held = realised(maps)
    changes = [
        SlotChange(slot, Identity(slot), held.get(slot, UNREALISED), entries) for slot, entries in desired.items()
    ]
    made = plan(changes, policy_epoch=maps.policy_epoch, free=1000)
    return [step for step in made.visible + made.cleanup if not isinstance(step, AwaitGracePeriod)]


def in_force(maps: PolicyMaps) -> dict[int, Entries]:
    return {slot: maps.read_entries(slot) for slot in OLD}


def test_restarted_agent_reads_back_enforced_policy(objects: FakeObjects) -> None:
    maps = open_maps(objects)
    maps.execute(steps(maps, OLD))
    assert in_force(maps) == OLD
    assert {slot: state.entries for slot, state in realised(open_maps(objects)).items()} == OLD


def test_unchanged_policy_does_not_increment_datapath_change_counter(objects: FakeObjects) -> None:
    opened, word = open_maps(objects), objects.array(maps.CHANGE)
    opened.execute(steps(opened, OLD))
    before = word.load_u32(0)
    opened.execute(steps(opened, OLD))
    assert word.load_u32(0) == before


@pytest.mark.parametrize("survived", range(12))
def test_policy_map_update_stays_atomic_across_agent_crash(objects: FakeObjects, survived: int) -> None:
    maps = open_maps(objects)
    maps.execute(steps(maps, OLD))
    maps.execute(steps(maps, NEW)[:survived])
    assert in_force(maps) in (OLD, NEW)
    successor = open_maps(objects)
    assert {slot: state.entries for slot, state in realised(successor).items()} in (OLD, NEW)
    successor.execute(steps(successor, NEW))
    assert in_force(successor) == NEW
    assert not any(state.leftover for state in realised(successor).values())


def test_policy_read_from_bpf_maps_includes_identity_and_staged_version(objects: FakeObjects) -> None:
    maps = open_maps(objects)
    maps.execute(steps(maps, OLD))
    maps.execute([StoreIdentity(1, WEB)])
    (current, following, policy_epoch, identity) = (
        getattr(maps.read_slot(1), name) for name in ("current", "next", "policy_epoch", "identity")
    )
    assert (current.revision, following, policy_epoch, identity) == (1, Version(), 0, WEB)
    prepared = steps(maps, NEW)
    maps.execute(prepared[: next(at for at, each in enumerate(prepared) if type(each).__name__ == "StorePolicyEpoch")])
    assert maps.read_slot(1).policy_epoch == maps.policy_epoch + 1
    assert maps.read_slot(1).next.revision == 2


def test_released_policy_map_index_keeps_its_revision(objects: FakeObjects) -> None:
    maps = open_maps(objects)
    maps.execute(steps(maps, OLD))
    gone = plan_release(1, realised(maps)[1])
    maps.execute([step for step in gone.visible + gone.cleanup if not isinstance(step, AwaitGracePeriod)])
    left = maps.read()[1]
    assert (left.identity, left.realised) == (0, RealisedPolicy(Version(2, 1), {}))


def test_write_to_full_policy_map_raises_error(objects: FakeObjects) -> None:
    maps = open_maps(objects)
    with pytest.raises(MapFull):
        maps.execute([PutEntries(1, 0, {port(number): ALLOW for number in range(21)})])


def test_policy_map_writer_refuses_to_block_on_rcu_grace_period(objects: FakeObjects) -> None:
    with pytest.raises(ValueError, match="worker thread"):
        open_maps(objects).execute([AwaitGracePeriod()])


def test_every_policy_write_increments_datapath_change_counter(objects: FakeObjects) -> None:
    policy = open_maps(objects)
    count = objects.array(maps.CHANGE)
    policy.execute([PutEntries(1, 0, {port(): ALLOW})])
    assert count.load_u32(0) == ChangePart.DONE
    too_many = {port(number): ALLOW for number in range(1, 30)}
    with pytest.raises(MapFull):
        policy.execute([StoreVersion(1, Version(2)), PutEntries(1, 1, too_many)])
    assert count.load_u32(0) == 2 * ChangePart.DONE


keys = st.builds(
    lambda egress, identity, protocol, number, bits: PolicyKey(
        egress, Identity(identity), protocol, number if protocol else 0, bits if protocol else 0
    ),
    st.booleans(),
    st.integers(0, 2**32 - 1),
    st.sampled_from((0, 1, 6, 17)),
    st.integers(0, 65535),
    st.integers(0, 16),
)
entries = st.builds(
    lambda deny, precedence, cookie, audit, is_member: PolicyEntry(
        deny, precedence, 0 if is_member else cookie, audit, cookie if is_member else 0
    ),
    st.booleans(),
    st.integers(0, 2**32 - 1),
    st.integers(1, 2**32 - 1),
    st.booleans(),
    st.booleans(),
)


@given(st.dictionaries(keys, entries, max_size=20), st.integers(0, 1))
def test_policy_entries_round_trip_through_bpf_map(wanted: dict[PolicyKey, PolicyEntry], entry_set: int) -> None:
    maps = open_maps(FakeObjects(cilia_policy_slots=8, cilia_policy=20))
    maps.execute([PutEntries(5, entry_set, wanted)])
    assert maps.read_sets() == ({(5, entry_set): wanted} if wanted else {})


@given(
    st.builds(
        Version,
        st.integers(0, 2**32 - 1),
        st.integers(0, 1),
        st.integers(0, 2**18 - 1),
        st.booleans(),
        st.integers(0, 3),
    )
)
def test_policy_version_round_trips_through_bpf_map(version: Version) -> None:
    maps = open_maps(FakeObjects(cilia_policy_slots=8))
    maps.execute([StoreVersion(3, version)])
    assert maps.read_slot(3).current == version
