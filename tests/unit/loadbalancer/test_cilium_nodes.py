"""Tests what the loadbalancer component makes of nodes that still run Cilium."""

from cilia.contracts.migration import NETWORK_LABEL
from cilia.contracts.node_labels import NodeLabels
from cilia.contracts.tables import Node
from laboratory.bgp.manifests import advertisement, cluster_config, l2_policy, peer_config
from tests.unit.loadbalancer.test_advertising import AdvertisingWorld
from tests.unit.loadbalancer.world import KEYS, balancer, pool


def with_cilium_node():
    world = AdvertisingWorld()
    row = Node("old", "192.0.2.9", in_kubernetes="old", runs_cilium=True)
    world.write({KEYS.node("old"): row, KEYS.node_labels + "old": NodeLabels({})})
    return world


def test_l2_policy_stays_with_cilium_until_its_last_node_starts_to_move():
    world = with_cilium_node()
    world.apply(pool(), balancer(), l2_policy())
    assert (world.rows, world.problems()) == ({}, set())
    world.write({KEYS.node_labels + "old": NodeLabels({NETWORK_LABEL: "none"})})
    assert {name for name, row in world.rows.items() if row.l2} == {"n1", "n2"}
    world.write({KEYS.node_labels + "old": NodeLabels({})})
    assert not world.rows


def test_bgp_runs_on_cilias_nodes_beside_cilium():
    world = with_cilium_node()
    world.apply(cluster_config(), peer_config(), advertisement())
    assert world.rows.keys() == {"n1", "n2"}
    assert "old" not in world.cache.topology.sites
