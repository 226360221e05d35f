"""Tests the rows, limits and overlaps of egress gateway policies."""

import pytest

from cilia.contracts.announcements import Condition
from cilia.contracts.egress import MAX_GROUP_NODES, EgressStatus, ServedGroup
from cilia.contracts.node_labels import NodeLabels
from cilia.contracts.tables import Node
from cilia.model.allocation.errors import NoCapacity
from services.loadbalancer.egress import admission
from services.loadbalancer.egress.conditions import find_overlaps, find_rivals, policy_conditions
from services.loadbalancer.egress.derivation import KEY_PREFIX, PENDING, PolicyReport
from services.loadbalancer.state.pods import labels_of
from tests.unit.loadbalancer.world import KEYS, World, finish
from tests.unit.model.egress.objects import entry, having, manifest


def settle(world):
    """Return the changed rows, after comparing all rows with those of a new replica."""
    own, fresh = world.cache.egress, world.restarted().egress
    changed = finish(own.recompute())
    finish(fresh.recompute())
    assert (own.rows, own.conditions) == (fresh.rows, fresh.conditions)
    return changed


def gateways(world):
    return {each.name: each.is_draining for each in settle(world).policies["partner"].groups[0].nodes}


def test_cluster_without_the_feature_has_no_rows():
    assert settle(World()) == ({}, {}, {})


def test_row_changes_only_with_its_gateways():
    world = World()
    world.apply(manifest())
    assert gateways(world) == {}
    world.write({KEYS.node("g"): Node("g", "192.0.2.50", in_kubernetes="g")})
    assert not settle(world).nodes
    world.write({KEYS.node_labels + "g": NodeLabels({"role": "gateway"})})
    assert gateways(world) == {"g": False}
    world.write({KEYS.node("g"): Node("g", "192.0.2.50", in_kubernetes="g", is_cordoned=True)})
    assert gateways(world) == {"g": True}
    world.node(3)
    assert not settle(world).policies
    world.write({KEYS.node(f"h{n}"): Node(f"h{n}", f"192.0.2.6{n}", labels=("role=gateway",)) for n in range(10)})
    assert "h7" not in gateways(world)
    world.write({KEYS.node("g"): None})
    assert [*gateways(world)] == [f"h{n}" for n in range(MAX_GROUP_NODES)]
    world.delete(KEY_PREFIX + "partner")
    assert settle(world).policies == {"partner": None}
    assert not world.cache.egress.matching


def test_edited_policy_is_not_ready_by_the_report_of_its_last_version():
    world, ready = World(), (Condition("Ready", True, "Ready"),)
    world.apply(manifest())
    world.write(
        {KEYS.loadbalancer + "egress-reports/partner": PolicyReport(world.cache.egress.digests["partner"], ready)}
    )
    assert [*settle(world).conditions.values()] == [ready]
    world.apply(manifest(egressGateway=entry("192.0.2.8")))
    assert [*settle(world).conditions.values()] == [(PENDING,)]


@pytest.mark.parametrize(
    ("working", "reasons", "text"),
    [
        ("abc", ["Ready", "Redundant"], ""),
        ("ab", ["Ready", "NoGateway"], "one of its entries has no gateway that works: c: broken"),
        ("a", ["Ready", "NoStandby"], "it has no standby gateway: b: broken; c: broken"),
        ("", ["NoGateway", "NoGateway"], "it has no gateway that works: a: broken; b: broken; c: broken"),
    ],
)
def test_entries_of_a_list_count_as_standbys_of_each_other(working, reasons, text):
    world, names = World(), "abc"
    for number, name in enumerate(names):
        world.write({KEYS.node(name): Node(name, f"192.0.2.6{number}", labels=(f"role={name}",))})
    world.apply(manifest(egressGateways=[entry("", name) for name in names]))
    row = settle(world).policies["partner"]
    responses = {
        name: EgressStatus(served={group.id: ServedGroup(problem="" if name in working else "broken")})
        for name, group in zip(names, row.groups, strict=True)
    }
    found = policy_conditions(row, responses, disabled="", overlap="", remarks=())[:2]
    assert ([each.reason for each in found], "".join(each.message for each in found)) == (reasons, text)


@pytest.mark.parametrize("limit", ["MAX_GROUPS", "MAX_PREFIXES"])
def test_full_cluster_accepts_an_edit_but_no_further_policy(monkeypatch, limit):
    monkeypatch.setattr(admission, limit, 1)
    world = World()
    world.apply(manifest())
    world.apply(manifest(egressGateway=entry("192.0.2.8")))
    with pytest.raises(NoCapacity, match="the limit for all policies is 1"):
        world.apply(manifest("second"))


def test_selector_with_a_label_that_identities_usually_omit_gets_no_warning():
    item = {"podSelector": {"matchLabels": {"pod-template-hash": "a"}}, "namespaceSelector": having(team="a")}
    assert "pod-template-hash" not in "".join(World().apply(manifest(selectors=[item])).warnings)


@pytest.mark.parametrize(
    ("fields", "losers"),
    [
        ({}, ["second"]),
        ({"selectors": [{"namespaceSelector": {}}]}, ["second"]),
        ({"selectors": [{"podSelector": having(team="a")}]}, []),
        ({"selectors": [{"podSelector": {}, "nodeSelector": {"matchLabels": {"kubernetes.io/hostname": "n2"}}}]}, []),
        ({"destinationCIDRs": ["198.51.100.0/24"]}, []),
        ({"egressGateway": entry()}, []),
    ],
)
def test_overlap_needs_a_common_pod_and_cidr_and_different_gateways(fields, losers):
    world = World()
    world.pod(1)
    item = {"podSelector": having(app="web"), "nodeSelector": {"matchLabels": {"kubernetes.io/hostname": "n1"}}}
    world.apply(manifest(selectors=[item]), manifest("second", **{"egressGateway": entry("192.0.2.8")} | fields))
    settle(world)
    tables, identities = world.cache.egress, map(labels_of, world.cache.pods.list_used_terms())
    assert [*finish(find_overlaps(find_rivals([*tables.rows.values()]), identities, tables.matching))] == losers
