"""Tests which backends of a Service are eligible for new flows."""

import pytest

from cilia.contracts.services import Affinity, Backend, BackendState, Balancing, Preference
from laboratory.service_maps import HERE
from services.agent.core.balancer.eligibility import Targets, eligible_backends, why_not_eligible

BACKENDS = {
    "own": Backend(1, node="here", zone="north"),
    "near": Backend(1, node="next", zone="north"),
    "far": Backend(1, node="there", zone="south"),
    "weightless": Backend(1, weight=0, node="here", zone="north"),
    "for-north": Backend(1, for_zones=("north",), for_nodes=("next",)),
    "for-south": Backend(1, for_zones=("south",), for_nodes=("there",)),
    "for-here": Backend(1, for_zones=("north",), for_nodes=("here",)),
    "abroad": Backend(1, node="b/here", zone="north", cluster="b"),
    "overseas": Backend(1, node="c/there", zone="south", cluster="c"),
    "draining": Backend(1, BackendState.TERMINATING, cluster="d"),
    **{state.value: Backend(1, state, node="here", zone="north") for state in BackendState},
}


def targets(names: str) -> Targets:
    return {(name.encode(), 80): BACKENDS[name] for name in names.split()}


def eligible(
    names: str, preference: Preference = Preference.NONE, is_local: bool = False, affinity: str = "none"
) -> str:
    choices = Balancing(preference=preference, cluster_affinity=Affinity(affinity))
    return " ".join(name.decode() for name, _ in eligible_backends(targets(names), HERE, choices, is_local=is_local))


def test_terminating_backends_are_used_only_as_last_resort() -> None:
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
        ("far abroad overseas", Preference.SAME_ZONE, "abroad"),
        ("own abroad", Preference.SAME_NODE, "own"),
        ("for-north for-south abroad overseas", Preference.NONE, "for-north abroad"),
        ("for-here abroad", Preference.NONE, "for-here"),
        ("for-south abroad overseas", Preference.NONE, "for-south abroad overseas"),
    ],
)
def test_topologically_closest_backends_are_preferred_with_fallback_to_others(
    names: str, preference: Preference, wanted: str
) -> None:
    assert eligible(names, preference) == wanted


@pytest.mark.parametrize(
    ("name", "is_local", "why"),
    [
        ("far", True, "traffic policy is Local"),
        ("far", False, "other backends are closer"),
        ("weightless", True, "weight is 0"),
        ("terminating", False, "other backends are active"),
        ("quarantined", False, "quarantined"),
    ],
)
def test_backend_excluded_from_load_balancing_reports_the_reason(name: str, is_local: bool, why: str) -> None:
    assert why_not_eligible(BACKENDS[name], {}, HERE, Balancing(), is_local=is_local) == why


@pytest.mark.parametrize(
    ("names", "affinity", "wanted"),
    [
        ("far abroad draining", "none", "far abroad"),
        ("quarantined abroad", "none", "abroad"),  # cilium/cilium#46623
        ("far abroad", "local", "far"),
        ("terminating quarantined weightless abroad", "local", "abroad"),
        ("terminating draining", "local", "terminating"),
        ("own abroad overseas", "remote", "abroad overseas"),
        ("own draining", "remote", "own"),
        ("unready draining", "local", "draining"),
    ],
)
def test_cluster_affinity_applies_while_preferred_backends_are_healthy(names: str, affinity: str, wanted: str) -> None:
    """Backends of a draining cluster are used only as a last resort."""
    assert eligible(names, affinity=affinity) == wanted


def test_cluster_affinity_ranks_below_local_traffic_policy_and_above_topology() -> None:
    assert eligible("far abroad", Preference.SAME_ZONE, affinity="local") == "far"
    assert eligible("own abroad", is_local=True, affinity="remote") == "own"
    assert eligible("far abroad", is_local=True) == ""


def test_cluster_affinity_is_given_as_backend_exclusion_reason_only_if_it_applies() -> None:
    choices = Balancing(cluster_affinity=Affinity.LOCAL)
    cases = (("abroad", "far"), ("overseas", "abroad"), ("draining", "far"))
    assert [
        why_not_eligible(BACKENDS[name], targets(chosen), HERE, choices, is_local=False) for name, chosen in cases
    ] == [
        "the service's affinity is local",
        "other backends are closer",
        "other backends are active",
    ]
