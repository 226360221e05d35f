"""Tests that rules in the shared layer keep their verdicts through faults and losses of etcd."""

from functools import partial

import pytest

from cilia.contracts.shared_rules import SHARED_RULES
from laboratory.simulation.cluster import SERVICES
from services.agent.core.node.resolved import ResolvedPolicy
from tests.simulation.test_protection import check

FAULTS = {
    "restore": ("3 backup", "4 write f1 a<c", "7 restore"),
    "wipe": ("4 write f1 a<c", "7 wipe offline"),
    "agent down": ("3 kill node1", "4 pod node2 w3 d", "10 start node1"),
    "failover": ("3 freeze node1", "4 write f1 a<c", "6 kill policy-1", "7 relabel w2 d", "12 thaw node1"),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_shared_rules_hold_and_converge_after_a_fault(monkeypatch, fault):
    module, config = SERVICES["policy"]
    monkeypatch.setitem(SERVICES, "policy", (module, partial(config, shared_form_identities=0)))
    monkeypatch.setattr("cilia.model.policy.engine.shards.should_share", lambda bound: bound.is_separable)
    acknowledged, condense = set(), ResolvedPolicy.condense

    def record(self, enforced):
        acknowledged.update(news := condense(self, enforced))
        return news

    monkeypatch.setattr(ResolvedPolicy, "condense", record)
    check("1 write f1 a<cluster-d", *FAULTS[fault])
    assert SHARED_RULES in acknowledged
