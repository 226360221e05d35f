"""The steps that replace the authorities of a Kubernetes installation."""

from datetime import UTC, datetime
from itertools import pairwise, permutations

import pytest

from cilia.runtime.pki.errors import WrongPhase
from cilia.runtime.pki.secret import AUTHORITY_NAMES, PENDING, begin_step, extra_authority, newest_authority

NOW = datetime(2030, 1, 1, tzinfo=UTC)
STEPS = ("prepare", "switch", "retire")


@pytest.fixture
def states() -> list[dict[str, bytes]]:
    """The Secret at first, and after each finished step."""
    found = [{f"{name}.{part}": f"old {name} {part}".encode() for name in AUTHORITY_NAMES for part in ("crt", "key")}]
    for step in STEPS:
        found.append(begin_step(found[-1], step, NOW))
        del found[-1][PENDING]
    return found


@pytest.mark.parametrize("name", AUTHORITY_NAMES)
def test_pods_one_ca_rotation_step_apart_trust_each_other(states: list[dict[str, bytes]], name: str) -> None:
    for neighbours in pairwise(states):
        for one, other in permutations(neighbours):
            assert one[f"{name}.crt"] in other[f"{name}.crt"] + extra_authority(other, name)


def test_only_new_certificate_authorities_remain_after_ca_rotation(states: list[dict[str, bytes]]) -> None:
    first, prepared, _, last = states
    assert last.keys() == first.keys()
    assert not set(last.values()) & set(first.values())
    assert newest_authority(prepared) == newest_authority(last)


@pytest.mark.parametrize(("due", "other"), list(permutations(STEPS, 2)))
def test_ca_rotation_step_can_be_resumed_but_not_skipped(states: list[dict[str, bytes]], due: str, other: str) -> None:
    with pytest.raises(WrongPhase, match=f"the next step is '{due}'"):
        begin_step(states[STEPS.index(due)], other, NOW)
    begun = begin_step(states[STEPS.index(due)], due, NOW)
    assert begin_step(begun, due, NOW) == begun
    with pytest.raises(WrongPhase, match=f"'{due}' has not finished"):
        begin_step(begun, other, NOW)
