"""Tests the state machine that tries, confirms and rolls back host versions."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from cilia.contracts.host_policy import HOST_VERSIONS, NO_VERSION, HostAssignment, HostState
from cilia.contracts.ids import Identity
from services.agent.features.host_firewall.probation import CutSession, Objection, Probation, find_objection

OLD, NEW, NEWER = map(Identity, HOST_VERSIONS[:3])
WANTED = HostAssignment(NEW, 1, 100)
OUTAGE = Objection("no bus")


def on_trial(assignment: HostAssignment = WANTED, cut: CutSession | None = None) -> Probation:
    return Probation(OLD).begin(assignment, 0, cut_session=cut, servers=("NATS",))


def test_version_is_confirmed_only_before_its_deadline() -> None:
    assert on_trial().judge(WANTED, 99, None) == Probation(NEW)
    late = on_trial().judge(WANTED, 100, None)
    assert (late.confirmed, late.describe(WANTED)[0]) == (OLD, HostState.ROLLED_BACK)


@pytest.mark.parametrize("assignment", [None, replace(WANTED, wanted=NEWER), replace(WANTED, attempt=2)])
def test_trial_of_an_earlier_assignment_is_never_confirmed(assignment: HostAssignment | None) -> None:
    assert on_trial().judge(assignment, 1, None) == on_trial()


@pytest.mark.parametrize("version", [NO_VERSION, OLD])
def test_open_and_confirmed_versions_need_no_probation(version: Identity) -> None:
    assert on_trial().follow(replace(WANTED, wanted=version), 1) == Probation(version)


def test_node_without_an_assignment_keeps_its_version() -> None:
    assert Probation(OLD).follow(None, 1e9) == Probation(OLD)


def test_rollback_after_an_outage_is_retried_with_a_bounded_backoff() -> None:
    state, now = on_trial(), 0
    for pause in (100, 200, 400, 800, 1600, 1600):
        state = state.judge(WANTED, now, OUTAGE).follow(WANTED, now + 100)
        assert state.describe(WANTED) == (HostState.ROLLED_BACK, "no bus; will retry")
        now += 100 + pause
        assert (state.is_due(WANTED, now - 1), state.is_due(WANTED, now)) == (False, True)
        state = state.begin(WANTED, now, cut_session=None, servers=())


@pytest.mark.parametrize(
    ("assignment", "cut"), [(WANTED, CutSession("192.0.2.9")), (replace(WANTED, needs_author=True), None)]
)
@pytest.mark.parametrize("in_kernel", [None, (OLD, NEW)], ids=["boot", "restart"])
def test_only_a_user_retries_a_lockout_even_if_the_agent_died(
    assignment: HostAssignment, cut: CutSession | None, in_kernel: tuple[Identity, Identity] | None
) -> None:
    state = on_trial(assignment, cut).resume(in_kernel, 500).follow(assignment, 500)
    assert (state.confirmed, state.trial, state.is_due(assignment, 1e9)) == (OLD, None, False)
    assert state.is_due(replace(assignment, attempt=2), 500)
    assert find_objection(replace(assignment, author_confirmed=True), cut) is None


def test_cut_login_blocks_the_version_after_sshd_has_closed_it_but_a_scanner_does_not() -> None:
    assert on_trial(cut=CutSession("192.0.2.9")).judge(WANTED, 50, None) == Probation(NEW)
    login = on_trial(cut=CutSession("192.0.2.9", has_logged_in=True))
    assert login.judge(WANTED, 50, None) == login
    assert login.judge(replace(WANTED, author_confirmed=True), 50, None) == Probation(NEW)


def test_restart_keeps_the_deadline_and_trusts_the_kernel_over_the_file() -> None:
    assert on_trial().resume((OLD, NEW), 50) == on_trial()
    assert on_trial().resume((NEW, NO_VERSION), 50).follow(WANTED, 50) == Probation(NEW)
    assert Probation().resume((OLD, NEW), 50) == Probation(OLD)


def test_retry_after_a_boot_does_not_wait_for_the_previous_uptime() -> None:
    state = Probation(OLD).begin(WANTED, 1e7, cut_session=None, servers=()).resume(None, 10)
    assert state.is_due(WANTED, 110)


def test_trial_inherits_the_servers_that_the_replaced_trial_may_have_cut() -> None:
    trial = on_trial().begin(replace(WANTED, wanted=NEWER), 1, cut_session=None, servers=()).trial
    assert trial is not None
    assert trial.servers == ("NATS",)


ASSIGNMENTS = st.builds(HostAssignment, st.sampled_from([NO_VERSION, OLD, NEW]), st.integers(1, 2), st.just(100))


@given(st.lists(st.tuples(ASSIGNMENTS, st.integers(0, 150), st.booleans())))
def test_version_that_always_fails_its_checks_is_never_confirmed(steps: list[tuple[HostAssignment, int, bool]]) -> None:
    state, now = Probation(), 0
    for assignment, seconds, boots in steps:
        state = (state.resume(None, now) if boots else state).follow(assignment, now)
        if state.is_due(assignment, now):
            state = state.begin(assignment, now, cut_session=None, servers=())
        now += seconds
        is_cut = state.trial is not None and state.trial.version == NEW and now < state.trial.deadline
        state = state.judge(assignment, now, OUTAGE if is_cut else None)
        assert state.confirmed != NEW
        assert state.trial is None or now < state.trial.deadline
