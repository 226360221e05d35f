"""A floating egress address has no other use, whichever object comes first."""

import pytest

from cilia.contracts.egress import EgressStatus, ServedGroup
from cilia.contracts.tables import Pool
from cilia.model.allocation.errors import ValueTaken
from cilia.model.balancing.egress import ANNOUNCE, IPV6
from services.loadbalancer.egress.conditions import describe_unserved, policy_conditions
from tests.unit.loadbalancer.test_pod_pools import run_ipam
from tests.unit.loadbalancer.world import KEYS, finish, pool, service
from tests.unit.model.balancing.objects import family, pod_pool
from tests.unit.model.egress.objects import KIND, entry, manifest

ADDRESS = "203.0.113.7"


def floating(name="partner", address=ADDRESS, how="l2", **fields):
    return manifest(name, {ANNOUNCE: how} if how else {}, egressGateway=entry(address, **fields))


RIVALS = {
    "LoadBalancer pool public": pool(),
    "Service shop/web": service(externalIPs=[ADDRESS]),
    "pod pool blue": pod_pool(ipv4=family("203.0.113.0/24")),
    f"{KIND} elsewhere": floating("elsewhere", role="other"),
    f"{KIND} routed": floating("routed", how="bgp"),
    f"{KIND} configured": floating("configured", how=""),
}


@pytest.mark.parametrize("rival", RIVALS)
def test_floating_address_that_is_in_use_is_refused(world, rival):
    world.apply(RIVALS[rival])
    run_ipam(world)
    with pytest.raises(ValueTaken, match=f"{ADDRESS} .* {rival}") as refused:
        world.apply(floating())
    assert refused.value.without_key.startswith("spec.egressGateway.egressIP")


@pytest.mark.parametrize("rival", RIVALS)
def test_object_cannot_take_a_floating_address_until_the_policy_is_deleted(world, rival):
    with pytest.raises(ValueTaken, match=ADDRESS):
        world.apply(floating(), RIVALS[rival])
    world.apply(floating())
    with pytest.raises(ValueTaken, match=f"{KIND} partner") as refused:
        world.apply(RIVALS[rival])
    assert refused.value.key.endswith(RIVALS[rival]["metadata"]["name"])
    world.delete(f"{KIND}//partner")
    assert world.apply(RIVALS[rival]).writes


@pytest.mark.parametrize(("address", "owner"), [("192.0.2.1", "node n1"), ("10.96.0.9", "the ClusterIP range")])
def test_address_of_the_cluster_is_refused_only_if_it_floats(world, address, owner):
    world.apply(floating(address=address, how=""))
    with pytest.raises(ValueTaken, match=f"belongs to {owner}"):
        world.apply(floating(address=address))


def test_ipv6_collision_names_the_annotation(world):
    with pytest.raises(ValueTaken, match="pod pool six") as refused:
        world.apply(manifest(annotations={ANNOUNCE: "l2", IPV6: "FD00:244::0:7"}))
    assert IPV6 in refused.value.without_key


def test_policies_with_the_same_gateways_share_an_address_and_move_together(world):
    world.apply(floating(), floating("bank"))
    assert len(world.apply(floating(role="new"), floating("bank", role="new")).writes) == 2


def test_conditions_name_an_address_that_no_gateway_or_two_gateways_announce(world):
    world.apply(floating(nodeSelector={}))
    row = finish(world.cache.egress.recompute()).policies["partner"]
    group = row.groups[0].id

    def problems(**fields):
        responses = {node: EgressStatus(served={group: ServedGroup()}, **own) for node, own in fields.items()}
        return {
            each.type: each.message
            for each in policy_conditions(row, responses, disabled="", overlap="", remarks=())
            if each.is_problem
        }

    holder, failing = {"held": (ADDRESS,)}, {"unannounced": {group: f"{ADDRESS} is not announced"}}
    assert not problems(n1=holder, n2={})
    assert f"n2: n1 also answers for {ADDRESS}" in problems(n1=holder, n2=holder)["Redundant"]
    assert f"n1: {ADDRESS} is not announced" in problems(n1=failing, n2=failing)["Ready"]


def test_group_has_no_gateway_while_a_new_node_or_pod_pool_has_its_address(world):
    def row(cache=world.cache):
        finish(cache.egress.recompute())
        return cache.egress.rows["partner"]

    world.apply(floating(address="192.0.2.3", nodeSelector={}))
    healthy = row()
    assert len(healthy.groups[0].nodes) == 2
    world.node(3)
    assert not row().groups[0].nodes
    assert describe_unserved(row(), {}).endswith("192.0.2.3 belongs to node n3")
    assert row(world.restarted()) == row()
    world.write({f"{KEYS.nodes}n3": None, KEYS.pool("new"): Pool("192.0.2.0/28", 28)})
    assert describe_unserved(row(), {}).endswith("belongs to pod pool new")
    world.write({KEYS.pool("new"): None})
    assert row() == healthy
