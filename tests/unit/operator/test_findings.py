"""Tests which warnings the operator derives from cluster state, and how it stores them."""

from datetime import UTC, datetime, timedelta

import pytest

from cilia.contracts.ids import NodeName
from cilia.contracts.ipam import PoolUsage
from cilia.contracts.tables import Finding, Node, PolicyObject, Pool
from services.operator.findings import (
    Kind,
    block_warnings,
    certificate_warnings,
    changes,
    policy_warnings,
    pool_warnings,
    redundancy_warnings,
)

NOW = datetime(2026, 1, 1, tzinfo=UTC)
POOL = Pool("10.1.0.0/24", 28)


@pytest.mark.parametrize(
    ("granted", "full_in_seconds", "told"),
    [(16, 0, "the pool is full"), (15, 0, "before it is full"), (8, 3600, "fills within a day"), (8, 10**6, "")],
)
def test_nearly_full_ip_pool_raises_warning(granted: int, full_in_seconds: float, told: str) -> None:
    found = pool_warnings([PoolUsage("default", POOL, 16, granted, full_in_seconds)], 0.9)
    assert (told in found["default"]) if told else not found


def test_pod_cidr_assigned_to_two_nodes_raises_warning() -> None:
    nodes = [Node(NodeName(name), "192.0.2.1", pod_cidrs=("10.1.0.0/28",)) for name in ("n1", "n2")]
    assert not block_warnings({"default": POOL}, nodes[:1])
    assert "n1" in block_warnings({"default": POOL}, nodes)["10.1.0.0-28"]


def test_unreadable_stored_policy_raises_warning() -> None:
    document = '{"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": {"name": "web"}, "spec": %s}'
    good = PolicyObject("CiliumNetworkPolicy", "shop", "web", document % '{"endpointSelector": {}, "ingress": [{}]}')
    newer = PolicyObject("CiliumNetworkPolicy", "shop", "new", document % '{"endpointSelector": {}, "later": 1}')
    assert list(found := policy_warnings({"good": good, "newer": newer})) == ["newer"]
    assert "later" in found["newer"]


def test_expiring_and_expired_certificates_raise_warnings() -> None:
    left = {"old": -1, "soon": 13, "new": 15, "overdue": 170}
    found = certificate_warnings(
        {name: NOW + timedelta(days=days) for name, days in left.items()}, NOW, 14, {"overdue"}
    )
    verbs = {name: text.split()[2] for name, text in found.items()}
    assert verbs == {"old": "expired", "soon": "expires", "overdue": "expires"}


def test_operator_writes_only_changed_warnings_to_etcd() -> None:
    known = {
        "pool/default": Finding("nearly full", 1),
        "pool/blue": Finding("full", 2),
        "pool/red": Finding("full", 3),
        "block/x": Finding("two have it", 4),
        "former/x": Finding("of a kind that there was", 5),
    }
    found = {Kind.POOL: {"default": "full", "blue": "full", "six": "full"}}
    assert dict(changes(found, known, 9)) == {
        "pool/default": Finding("full", 1),
        "pool/six": Finding("full", 9),
        "pool/red": None,
        "former/x": None,
    }


@pytest.mark.parametrize(("members", "nodes", "warns"), [(1, 2, False), (1, 3, True), (2, 9, True), (3, 9, False)])
def test_etcd_with_fewer_members_than_the_nodes_allow_is_a_finding(members, nodes, warns):
    assert [*redundancy_warnings(members, nodes)] == ["etcd"] * warns
