"""Tests policy for an address of the pod's own node whose identity has additional labels."""

import pytest

from cilia.abi.enums import DropReason
from cilia.contracts.identities import Reserved, host_range
from cilia.model.policy.engine.mapstate import DENY
from laboratory.datapath.packets import tcp
from laboratory.datapath.rig import EGRESS, INGRESS, A, Node, Pod

LABELLED = host_range()[0]
OWN = Pod("203.0.113.5", Reserved.HOST)


@pytest.fixture(autouse=True)
def labelled_address(here: Node) -> None:
    here.own("203.0.113.5")
    here.locate("203.0.113.5", LABELLED)


@pytest.mark.parametrize(("allowed", "reason"), [(LABELLED, 0), (Reserved.HOST, DropReason.POLICY_DENIED)])
def test_egress_to_host_matches_node_labels_and_reports_host_identity(here: Node, allowed: int, reason: int) -> None:
    here.allow(A, EGRESS, identity=allowed)
    here.run("from_pod", tcp(A, OWN), "lxc1")
    (event,) = here.events()
    assert (event.reason, event.identity[1]) == (reason, Reserved.HOST)


@pytest.mark.parametrize(
    ("is_denied", "probes_pass", "reason"),
    [(False, False, 0), (True, False, DropReason.DENIED_BY_RULE), (True, True, 0)],
)
def test_node_label_rule_can_deny_host_ingress_unless_kubelet_probes_are_exempt(
    here: Node, is_denied: bool, probes_pass: bool, reason: int
) -> None:
    here.allow(A, INGRESS, identity=Reserved.HOST, precedence=DENY if probes_pass else 1)
    if is_denied:
        here.allow(A, INGRESS, identity=LABELLED, precedence=DENY, deny=True)
    here.run("to_pod", tcp(OWN, A), "lxc1")
    assert [event.reason for event in here.events()] == [reason]
