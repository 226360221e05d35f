import pytest

from cilia.contracts.ids import Identity
from services.agent.base.errors import NoPolicySlot
from services.agent.core.policy.slots import Slots


def test_policy_map_index_zero_is_never_assigned() -> None:
    assert Slots(4).assign(Identity(300)) == 1


def test_identity_keeps_its_policy_map_index() -> None:
    slots = Slots(4)
    assert slots.assign(Identity(300)) == slots.assign(Identity(300)) == slots.get(Identity(300))


def test_policy_map_indexes_stay_reserved_across_agent_restart() -> None:
    slots = Slots(4, {Identity(300): 1})
    assert slots.assign(Identity(301)) == 2


def test_released_policy_map_index_is_reused_last() -> None:
    slots = Slots(4)
    slots.assign(Identity(300))
    slots.release(Identity(300))
    assert [slots.assign(Identity(n)) for n in (301, 302, 303)] == [2, 3, 1]


def test_policy_map_index_exhaustion_error_names_identity() -> None:
    slots = Slots(2)
    slots.assign(Identity(300))
    with pytest.raises(NoPolicySlot, match="identity 301"):
        slots.assign(Identity(301))
