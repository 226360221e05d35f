"""Tests the verdicts on the pods of a node whose agent is absent while etcd is rebuilt."""

from errno import ENOSPC
from functools import partial

import pytest

from cilia.kernel.datapath.errors import MapFull
from laboratory.simulation.cluster import SERVICES
from services.agent.core.endpoint.holds import TrafficHolds
from services.identity import allocator
from tests.simulation.test_protection import check

ABSENCE = ("5 kill node2", "6 rebuild", "40 start node2", "41 within 10", "42 steady")
"""The recovery ends without node2 at about 25 s."""

UNCHANGED = {
    "the other agent restarts": ("0 native", "1 apply p1 a<b", "30 kill node1", "31 start node1"),
    "another pod is denied": ("0 pod node2 w3 d", "1 apply p1 a>cluster-d"),
    "the nodes encrypt": ("0 encrypt on", "1 apply p1 a>b"),
    "etcd is lost again": ("1 apply p1 a>b", "9 rebuild", "32 save", "33 rebuild"),
}


@pytest.mark.parametrize("case", UNCHANGED)
def test_pods_of_absent_node_keep_their_verdicts(monkeypatch, case):
    module, config = SERVICES["identity"]
    monkeypatch.setitem(SERVICES, "identity", (module, partial(config, gc_seconds=1.0)))
    check("0 lossless", "4.9 save", *UNCHANGED[case], *ABSENCE)


CHANGED = {
    "a new pod denies them": ("1 apply p1 d>cluster-b", "30 pod node1 w3 d", "39 kill node1", "41 start node1"),
    "they deny a new pod": ("1 apply p1 b<cluster-d", "30 pod node1 w3 d"),
    "their identity was not saved": ("1 apply p1 a<cluster-d", "3 pod node2 w3 d"),
    "their block was not saved": ("1 apply p1 a<all-b", *(f"3 pod node2 x{each} b" for each in range(6))),
    "their node was deleted": ("1 apply p1 a<cluster-b", "3 kill node2", "3.5 remove node2"),
}


@pytest.mark.parametrize("case", CHANGED)
def test_deny_rules_hold_for_unknown_pods_of_absent_node(case):
    check("0 native", "2 save", *CHANGED[case], *ABSENCE)


@pytest.mark.parametrize("is_map_full", [False, True])
def test_new_deny_rule_applies_to_unknown_pods_of_absent_node(monkeypatch, is_map_full):
    def refuse(*_):
        raise MapFull("cilia_holds", 0, ENOSPC, key=b"", done=0)

    if is_map_full:
        monkeypatch.setattr(TrafficHolds, "extend", refuse)
    check("2 save", "30 apply p1 a>cluster-b", "32 enforced p1", *ABSENCE)


@pytest.mark.parametrize("saving", ["2 save", ""])
def test_late_node_does_not_use_an_identity_that_has_other_labels(monkeypatch, saving):
    picked = []

    def lowest(numbers, taken, _random):
        picked.append(next(each for each in numbers if each not in taken))
        return picked[-1]

    monkeypatch.setattr(allocator, "pick_free_identity", lowest)
    policies = ("1 apply p1 a<c", "1 apply p2 d<a", "1 apply p3 b<c")
    check(*policies, saving, "3 pod node2 w3 d", "30 pod node1 w4 c", *ABSENCE)
    assert len(picked) > len(set(picked)), "no identity was reused"
