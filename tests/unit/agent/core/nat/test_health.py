"""Tests the warnings about default routes and exhausted NAT ports."""

import pytest

from cilia.abi.enums import DropReason
from services.agent.core.nat.health import NatHealth


@pytest.mark.parametrize(
    ("counts", "is_reported"), [([9, 9, 9], False), ([0, 0, 9], False), ([0, 1, 2], True), ([0, 1, 2, 2], False)]
)
def test_nat_drops_are_reported_only_while_they_continue(counts, is_reported):
    health = NatHealth()
    for count in counts:
        health.update({}, {DropReason.NAT_NO_PORT: count})
    assert ["NAT ports" in each for each in health.problems] == [True] * is_reported


@pytest.mark.parametrize(("checks", "is_reported"), [("---", False), ("+-", False), ("+--", True), ("+--+", False)])
def test_default_route_is_reported_only_after_it_was_lost(checks, is_reported):
    health = NatHealth()
    for each in checks:
        health.update({4: ""} if each == "+" else {}, {})
    assert ["lost its IPv4 default route" in each for each in health.problems] == [True] * is_reported
