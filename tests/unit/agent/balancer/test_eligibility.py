"""Backends that get new flows."""

import pytest

from cilia.contracts.services import Backend, BackendState, Preference
from laboratory.service_maps import HERE
from services.agent.balancer.eligibility import eligible_backends, why_not_eligible

BACKENDS = {
    "own": Backend(1, node="here", zone="north"),
    "near": Backend(1, node="next", zone="north"),
    "far": Backend(1, node="there", zone="south"),
    "weightless": Backend(1, weight=0, node="here", zone="north"),
    "for-north": Backend(1, for_zones=("north",), for_nodes=("next",)),
    "for-south": Backend(1, for_zones=("south",), for_nodes=("there",)),
    "for-here": Backend(1, for_zones=("north",), for_nodes=("here",)),
    **{state.value: Backend(1, state, node="here", zone="north") for state in BackendState},
}


def eligible(names: str, preference: Preference = Preference.NONE, is_local: bool = False) -> str:
    backends = {(name.encode(), 80): BACKENDS[name] for name in names.split()}
    return " ".join(name.decode() for name, _ in eligible_backends(backends, HERE, preference, is_local=is_local))


def test_terminating_backends_serve_only_where_nothing_else_is_left() -> None:
    """Trap 9."""
    assert eligible("far terminating unready maintenance quarantined weightless") == "far"
    assert eligible("terminating unready maintenance quarantined weightless") == "terminating"
    assert eligible("unready maintenance quarantined weightless") == ""
    assert eligible("far terminating", is_local=True) == "terminating"
    assert eligible("far own terminating", is_local=True) == "own"
    assert eligible("far near", is_local=True) == ""


@pytest.mark.parametrize(
    ("names", "preference", "wanted"),
    [
        ("own near far", Preference.NONE, "own near far"),
        ("own near far", Preference.SAME_ZONE, "own near"),
        ("own near far", Preference.SAME_NODE, "own"),
        ("near far", Preference.SAME_NODE, "near"),
        ("terminating weightless far", Preference.SAME_NODE, "far"),
        ("for-north for-south", Preference.NONE, "for-north"),
        ("for-north for-south for-here", Preference.NONE, "for-here"),
        ("for-north for-south unready", Preference.NONE, "for-north"),
        ("for-north for-south far", Preference.NONE, "for-north for-south far"),
        ("for-south", Preference.NONE, "for-south"),
    ],
)
def test_the_closest_are_preferred_and_never_to_nobody(names: str, preference: Preference, wanted: str) -> None:
    assert eligible(names, preference) == wanted


@pytest.mark.parametrize(
    ("name", "is_local", "why"),
    [
        ("far", True, "traffic policy is Local"),
        ("far", False, "others are closer"),
        ("weightless", True, "weight is 0"),
        ("terminating", False, "others are active"),
        ("quarantined", False, "quarantined"),
    ],
)
def test_who_is_left_out_is_told_why(name: str, is_local: bool, why: str) -> None:
    assert why_not_eligible(BACKENDS[name], HERE, is_local=is_local) == why
