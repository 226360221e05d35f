"""Tests which policy changes hold a pod back from the nodes that a rebuilt etcd lacks."""

import pytest

from cilia.contracts.tables import FIRST_PEER_SET, PolicyEntry, PolicyKey
from services.agent.core.endpoint.absent_nodes import needs_hold

ANY, KEPT, NEW, SET = 0, 1000, 1001, FIRST_PEER_SET + 7
ALLOW, DENY, MEMBER = PolicyEntry(False, 1, 5), PolicyEntry(True, 2, 6), PolicyEntry(False, 0, peer_set=SET)


@pytest.mark.parametrize(
    ("before", "added", "is_held"),
    [
        ({KEPT: ALLOW}, {NEW: ALLOW}, False),
        ({KEPT: ALLOW}, {NEW: DENY}, False),
        ({KEPT: ALLOW}, {KEPT: MEMBER, NEW: MEMBER, SET: ALLOW}, False),
        ({ANY: ALLOW, KEPT: DENY}, {NEW: ALLOW}, False),
        ({ANY: ALLOW}, {NEW: DENY}, True),
        ({ANY: ALLOW, SET: DENY}, {NEW: MEMBER}, True),
        ({NEW: DENY}, {ANY: ALLOW}, True),
        ({NEW: ALLOW}, {KEPT: ALLOW}, True),
    ],
)
def test_policy_change_holds_a_pod_only_if_an_absent_nodes_pod_could_gain_access(before, added, is_held):
    old, new = (
        {PolicyKey(True, peer, 0, 0, 0): entry for peer, entry in each.items()} for each in (before, before | added)
    )
    assert needs_hold(old, new, {KEPT}) == is_held


def test_new_ingress_peer_holds_a_pod_back_from_absent_nodes():
    assert needs_hold({}, {PolicyKey(False, NEW, 0, 0, 0): ALLOW}, set())


@pytest.mark.parametrize("egress", [False, True])
def test_denial_that_disappears_with_a_lost_identity_holds_a_pod(egress):
    allowed = {PolicyKey(egress, ANY, 0, 0, 0): ALLOW}
    assert needs_hold(allowed | {PolicyKey(egress, KEPT, 0, 0, 0): DENY}, allowed, {KEPT})
