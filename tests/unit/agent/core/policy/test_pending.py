from cilia.contracts.ids import Identity
from services.agent.core.policy.pending import PendingGroups

ONE, TWO, THREE, FOUR = map(Identity, (301, 302, 303, 304))


def test_policies_changed_together_stay_pending_until_all_are_ready() -> None:
    pending = PendingGroups()
    pending.add([ONE, TWO])
    pending.add([THREE])
    assert pending.take(lambda identity: identity != TWO) == {THREE}
    assert pending.take(lambda _: True) == {ONE, TWO}
    assert pending.take(lambda _: True) == set()


def test_pending_policy_changes_sharing_an_identity_are_merged() -> None:
    pending = PendingGroups()
    pending.add([ONE, TWO])
    pending.add([THREE, FOUR])
    pending.add([TWO, THREE])
    assert pending.take(lambda identity: identity != FOUR) == set()
    assert pending.take(lambda _: True) == {ONE, TWO, THREE, FOUR}


def test_empty_policy_change_is_not_queued() -> None:
    pending = PendingGroups()
    pending.add([])
    assert pending.take(lambda _: False) == set()
