"""Tests that outside changes to the policy maps are reported and repaired."""

from collections.abc import Callable
from typing import TypeVar

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cilia.contracts.ids import Identity
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.kernel.datapath.errors import MapFull
from services.agent.base.datapath.drift.reporter import Drift
from services.agent.core.policy.drift import PolicyDrift, plan_repair
from services.agent.core.policy.instructions import (
    Instruction,
    RealisedPolicy,
    Version,
    no_wildcard_directions,
    shapes_of,
)
from services.agent.core.policy.maps import PolicySlot, Sets
from tests.unit.agent.core.policy.fake_maps import FakePolicyMaps
from tests.unit.agent.core.policy.test_reconciler import ALLOW, DENY, WEB, Agent, left, many, port

VERSION = Version(3, 0, 1 << 17, named_only=0b10)
OWN = RealisedPolicy(VERSION, {port(): ALLOW}, frozenset({port(99)}))
SETS: Sets = {(1, 0): {port(): ALLOW}, (1, 1): {port(99): DENY}}
SLOT = PolicySlot(VERSION, Version(), 0, WEB)


def repaired(sets: Sets = SETS, slot: PolicySlot = SLOT) -> tuple[str, ...]:
    return plan_repair(1, OWN, slot, sets, owner=WEB).differences


def test_unchanged_policy_map_needs_no_repair() -> None:
    assert repaired() == ()


@pytest.mark.parametrize(
    ("sets", "said"),
    [
        ({}, "was missing, not PolicyEntry"),
        ({(1, 0): {port(): DENY}}, "was PolicyEntry(deny=True"),
        ({(1, 0): {port(): ALLOW, port(81): ALLOW}}, "not missing"),
        ({(1, 0): {port(): ALLOW}, (1, 1): {port(82): ALLOW}}, "not missing"),
    ],
)
def test_drift_report_describes_each_kind_of_policy_map_entry_change(sets: Sets, said: str) -> None:
    (difference,) = repaired(sets)
    assert said in difference


def test_missing_entry_of_inactive_policy_version_is_not_reported_as_drift() -> None:
    assert repaired({(1, 0): {port(): ALLOW}}) == ()


@pytest.mark.parametrize(
    ("slot", "said"),
    [
        (PolicySlot(Version(3, 1, 1 << 17), Version(), 0, WEB), "its version was Version(revision=3, set=1"),
        (PolicySlot(VERSION, Version(9, 1), 7, WEB), "it had an unexpected pending version"),
        (PolicySlot(VERSION, Version(), 0, Identity(4242)), "its identity was 4242, not 300"),
    ],
)
def test_drift_report_describes_changed_policy_map_metadata(slot: PolicySlot, said: str) -> None:
    (difference,) = repaired(slot=slot)
    assert difference.startswith(said)


def test_policy_drift_repair_raises_revision_above_any_tampered_value() -> None:
    forged = PolicySlot(Version(40, 0, 1), Version(50, 1, 1), 7, WEB)
    assert plan_repair(1, OWN, forged, SETS, owner=WEB).realised.version.revision == 51


T = TypeVar("T")

keys = st.builds(port, st.integers(80, 83), st.integers(0, 1))
entries = st.dictionaries(keys, st.sampled_from((ALLOW, DENY)), max_size=4)
versions = st.builds(Version, st.integers(0, 9), st.integers(0, 1), st.integers(0, 3))


@settings(max_examples=150, deadline=None)
@given(entries, entries, entries, versions, versions, st.integers(0, 9), st.sampled_from((0, 300, 4242)))
def test_drift_repair_restores_policy_map_after_any_external_write(
    wanted: dict[PolicyKey, PolicyEntry],
    found: dict[PolicyKey, PolicyEntry],
    stray: dict[PolicyKey, PolicyEntry],
    current: Version,
    following: Version,
    policy_epoch: int,
    identity: int,
) -> None:
    own = RealisedPolicy(Version(3, 0, shapes_of(wanted), named_only=no_wildcard_directions(wanted)), wanted)
    maps = FakePolicyMaps({1: (WEB, own)})
    maps.kernel.entries = {(1, 0): dict(found), (1, 1): dict(stray)}
    word = maps.kernel.words[1]
    word.current, word.next, word.policy_epoch = current, following, policy_epoch
    maps.identities[1] = Identity(identity)
    repair = plan_repair(1, own, maps.read_slot(1), maps.read_sets(), owner=WEB)
    maps.execute(repair.instructions)
    assert maps.read_sets() == ({(1, 0): wanted} if wanted else {})
    assert maps.read_slot(1) == PolicySlot(repair.realised.version, following, 0, WEB)
    again = plan_repair(1, repair.realised, maps.read_slot(1), maps.read_sets(), owner=WEB)
    assert again.differences == ()


class Looker:
    """Drift of an agent over the model kernel, and somebody who writes while it reads."""

    def __init__(self) -> None:
        self.agent = Agent(FakePolicyMaps({1: (WEB, left({port(): ALLOW}))}))
        self.during: Callable[[], None] = lambda: None
        self.drift = PolicyDrift(self.agent.maps.maps, self.agent.reconciler, self._read)

    async def _read(self, read: Callable[..., T], *arguments) -> T:
        found = read(*arguments)
        self.during()
        return found


async def test_drift_check_repairs_policy_and_next_check_is_clean() -> None:
    looker = Looker()
    kernel = looker.agent.maps.kernel
    kernel.entries[1, 0] = {port(): DENY, port(81): ALLOW}
    (drift,) = await looker.drift.check_drift()
    assert (drift.part, len(drift.differences)) == ("policy of slot 1", 2)
    assert looker.agent.maps.in_force(1) == {port(): ALLOW}
    assert await looker.drift.check_drift() == []


async def test_policy_drift_check_skips_decoding_when_digest_matches() -> None:
    looker = Looker()
    maps, kernel = looker.agent.maps, looker.agent.maps.kernel
    for _ in range(3):
        assert await looker.drift.check_drift() == []
    assert maps.reads == 0
    kernel.entries[1, 0] = {port(): DENY}
    assert len(await looker.drift.check_drift()) == 1
    assert await looker.drift.check_drift() == []


@pytest.mark.parametrize("field", ["current", "policy_epoch"])
async def test_policy_drift_check_verifies_metadata_even_if_entries_match(field: str) -> None:
    looker = Looker()
    assert await looker.drift.check_drift() == []
    word = looker.agent.maps.kernel.words[1]
    setattr(word, field, {"current": Version(1, 1, 1), "policy_epoch": 1}[field])
    assert [drift.part for drift in await looker.drift.check_drift()] == ["policy of slot 1"]


async def test_drift_check_removes_policy_entries_that_belong_to_no_identity() -> None:
    looker = Looker()
    looker.agent.maps.kernel.entries[5, 0] = many(2)  # type: ignore[assignment]
    assert [drift.part for drift in await looker.drift.check_drift()] == ["policy of slot 5"]
    assert looker.agent.maps.kernel.count() == 1


async def test_drift_check_skips_policy_that_is_updated_concurrently() -> None:
    looker = Looker()
    looker.agent.maps.kernel.entries[1, 0] = {port(): DENY}
    looker.during = lambda: looker.agent.reconciler.record_repair(1, left({port(): DENY}))
    assert await looker.drift.check_drift() == []


async def test_drift_check_skips_policy_whose_old_entries_are_being_removed() -> None:
    looker = Looker()
    looker.agent.maps.kernel.entries[1, 0] = {port(): DENY}
    looker.agent.reconciler.cleanups.add([1], [], lambda: None)
    assert await looker.drift.check_drift() == []


async def test_policy_drift_repair_continues_after_one_repair_fails_on_full_map(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    looker = Looker()
    maps, perform = looker.agent.maps, looker.agent.maps.execute
    maps.kernel.entries[1, 0] = {}
    maps.kernel.entries[5, 0] = {port(): ALLOW}

    def refuse_entries(instructions: tuple[Instruction, ...]) -> None:
        if any(getattr(each, "slot", 0) == 1 for each in instructions):
            raise MapFull("cilia_policy", 10, 7, key=b"", done=0)
        perform(instructions)

    monkeypatch.setattr(maps, "execute", refuse_entries)
    assert [drift.part for drift in await looker.drift.check_drift()] == ["policy of slot 5"]
    assert "failed to repair the BPF policy maps at index 1, will retry" in caplog.text
    assert await looker.drift.check_drift() == []
    assert looker.drift.error.startswith("failed to repair the BPF policy maps at index 1, will retry: ")
    monkeypatch.setattr(maps, "execute", perform)
    (drift,) = await looker.drift.check_drift()
    assert looker.drift.error == ""
    assert drift == Drift("policy of slot 1", (f"{port()} was missing, not {ALLOW}",))
