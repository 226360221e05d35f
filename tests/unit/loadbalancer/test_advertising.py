"""Tests the L2 and BGP announcements computed for each node, and their objects' status
conditions.
"""

import pytest

from cilia.contracts.node_labels import NodeLabels
from cilia.contracts.services import ZONE_LABEL
from cilia.contracts.tables import Node
from laboratory.bgp.manifests import (
    POD_NETWORKS,
    advertisement,
    cilium_object,
    cluster_config,
    l2_policy,
    peer,
    peer_config,
)
from services.loadbalancer.advertising.conditions import CONFIRMED, unannounced_condition
from tests.unit.loadbalancer.world import KEYS, POOL, World, balancer, finish, pool, service

EAST = {"matchLabels": {ZONE_LABEL: "east"}}

ANNOUNCED_KEY = KEYS.loadbalancer + "announced"


class AdvertisingWorld(World):
    """After every write, it checks that a restarted replica computes the same tables."""

    def __init__(self):
        self.rows, self.conditions = {}, {}
        super().__init__()

    def write(self, values):
        difference = super().write(values)
        self.changed = finish(self.cache.advertising.recompute(difference.services))
        self.rows = {key: row for key, row in (self.rows | self.changed.announcements).items() if row}
        self.conditions = {key: row for key, row in (self.conditions | self.changed.conditions).items() if row}
        fresh = self.restarted()
        assert finish(fresh.advertising.recompute(fresh.tables.services)) == (self.rows, self.conditions)
        return difference

    def problems(self):
        found = ((key, each) for key, conditions in self.conditions.items() for each in conditions)
        return {(key.rpartition("/")[2], each.reason) for key, each in found if each.is_problem}


def test_cluster_ip_services_carry_their_labels_only_while_an_advertisement_lists_cluster_ips():
    world, web = AdvertisingWorld(), service()
    web["metadata"]["labels"] = {"shown": "yes"}
    entry = {"advertisementType": "Service", "service": {"addresses": ["ClusterIP"]}, "selector": {}}
    world.apply(web, cluster_config(), peer_config(), advertisement())
    plain = world.row()
    world.apply(advertisement(entry))
    choice = world.rows["n1"].exports[0].services
    assert (world.row().labels, plain.labels) == ((("shown", "yes"),), ())
    assert choice.cluster_ips_of("shop/web", world.row()) == plain.cluster_ips
    assert not choice.cluster_ips_of("shop/web", plain)  # a selector must not see a row without its labels
    world.apply(advertisement())
    assert world.row() == plain


@pytest.fixture
def world():
    return AdvertisingWorld()


def test_per_node_bgp_networks_and_overrides_do_not_affect_other_nodes(world):
    override = cilium_object("BGPNodeConfigOverride", "n2", {"bgpInstances": [{"name": "main", "localASN": 7}]})
    world.apply(cluster_config(), peer_config(), advertisement(POD_NETWORKS), override)
    assert [(row.peerings[0].local_asn, row.peerings[0].router_id) for row in world.rows.values()] == [
        (64513, "192.0.2.1"),
        (7, "192.0.2.2"),
    ]
    world.node(1, "east", "fd00:244:0:1::/64")
    assert [*world.changed.announcements] == ["n1"]
    assert [each.networks for each in world.rows["n1"].exports] == [("10.244.1.0/24",), ("fd00:244:0:1::/64",)]
    assert not world.problems()
    world.write({KEYS.node("n2"): None})
    assert ([*world.rows], world.problems()) == (["n1"], {("n2", "NoMatchingNode")})


def test_announcement_node_selectors_wait_for_all_kubernetes_node_labels(world):
    world.apply(l2_policy(nodeSelector={"matchExpressions": [{"key": "example.com/edge", "operator": "DoesNotExist"}]}))
    world.write({KEYS.node("n3"): Node("n3", "192.0.2.3", in_kubernetes="n3")})
    assert (bool(world.rows["n3"].unknown), world.rows["n3"].l2) == (True, ())
    world.write({KEYS.node_labels + "n3": NodeLabels({"example.com/edge": ""})})
    assert "n3" not in world.rows
    world.write({KEYS.node_labels + "n3": NodeLabels({})})
    assert world.rows["n3"].l2


def test_announcement_status_conditions_name_missing_or_conflicting_objects(world):
    world.apply(cluster_config(nodeSelector=EAST), advertisement())
    assert (world.rows, world.problems()) == ({}, {("racks", "MissingPeerConfigs"), ("public", "Ineffective")})
    world.apply(peer_config(), cluster_config(name="second"))
    assert world.problems() == {("second", "ConflictingClusterConfig")}
    world.node(1, "west")
    assert world.problems() == {("racks", "NoMatchingNode")}


def test_unreadable_bgp_object_keeps_previous_bgp_config_of_node(world):
    world.apply(cluster_config(), peer_config(), advertisement())
    world.write({KEYS.services + "CiliumBGPPeerConfig//tor": b"{"})
    assert "CiliumBGPPeerConfig//tor cannot be read" in world.rows["n1"].unknown
    world.apply(peer_config())
    assert world.rows["n1"].peerings


def test_lb_ip_pool_status_condition_reports_unannounced_addresses(world):
    def reason():
        return world.conditions[POOL][0].reason

    world.apply(pool(), balancer(), l2_policy(nodeSelector={"matchLabels": {"no": "node"}}))
    assert reason() == "NothingAnnounces"
    world.apply(l2_policy())
    assert reason() == "Pending"
    world.write({ANNOUNCED_KEY: {"public": unannounced_condition(["203.0.113.1"], "no link")}})
    assert world.problems() == {("public", "NotAnnounced")}
    world.write({ANNOUNCED_KEY: {"public": CONFIRMED}})
    assert reason() == "Announced"
    world.apply(balancer("routed", loadBalancerClass="io.cilium/bgp-control-plane"))
    assert world.conditions[POOL][0].message.endswith("shop/routed")
    world.apply(cluster_config(), peer_config(), advertisement())
    assert reason() == "Announced"
    world.delete("CiliumBGPAdvertisement//public")
    assert reason() == "ServicesLeftOut"
    world.delete("routed")
    assert reason() == "Announced"


def test_service_label_cannot_spoof_namespace_in_announcement_selector(world):
    world.write({ANNOUNCED_KEY: {"public": CONFIRMED}})
    labelled = balancer()
    labelled["metadata"]["labels"] = {"tier": "edge", "io.kubernetes.service.namespace": "other"}
    for labels, is_announced in (({"tier": "edge"}, True), ({"io.kubernetes.service.namespace": "other"}, False)):
        world.apply(pool(), labelled, l2_policy(serviceSelector={"matchLabels": labels}))
        assert world.conditions[POOL][0].status is is_announced


def test_substitutes_of_a_cordoned_node_are_staying_nodes_with_the_same_router(world):
    def write(number, zone="east", **flags):
        row = Node(f"n{number}", f"192.0.2.{number}", labels=(f"{ZONE_LABEL}={zone}",), **flags)
        world.write({KEYS.node(row.name): row})
        return world.rows["n1"].substitutes

    elsewhere = cluster_config(peer(peerAddress="192.0.2.200"), name="west")
    world.apply(cluster_config(nodeSelector=EAST), elsewhere, peer_config(), advertisement())
    write(2, "west")
    assert write(1, is_cordoned=True) == ()
    assert (world.rows["n1"].is_leaving, world.rows["n1"].draining) == (True, False)
    assert write(2) == ("n2",)
    assert write(3) == ("n2", "n3")
    assert write(2, draining=True) == ("n3",)
    assert write(3, is_cordoned=True) == ()
    write(1)
    assert world.rows["n3"].substitutes == ("n1",)


def test_substitutes_of_a_drained_node_may_have_another_router(world):
    elsewhere = cluster_config(peer(peerAddress="192.0.2.200"), name="west")
    world.apply(cluster_config(nodeSelector=EAST), elsewhere, peer_config(), advertisement())
    world.node(2, "west")
    world.write({KEYS.node("n1"): Node("n1", "192.0.2.1", labels=(f"{ZONE_LABEL}=east",), draining=True)})
    assert world.rows["n1"].substitutes == ("n2",)
    world.write({KEYS.node("n2"): None})
    assert world.rows["n1"].substitutes == ()
