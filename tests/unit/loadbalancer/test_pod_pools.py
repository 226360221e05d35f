"""Admission and status of CiliumPodIPPools."""

import pytest

from cilia.manifests.errors import BadPolicy
from cilia.runtime.errors import Refused
from laboratory.balancing.manifests import Manifest
from laboratory.bgp.manifests import advertisement, cluster_config, peer_config
from tests.unit.loadbalancer.test_advertising import AdvertisingWorld
from tests.unit.loadbalancer.world import KEYS, World, pool, service
from tests.unit.model.balancing.objects import POD_POOL, family, pod_pool

KEY = f"{POD_POOL}//blue"


def run_ipam(world: World) -> None:
    changes = world.cache.address_space.changes_for("blue", world.cache.catalog.pod_pools.get("blue"))
    world.write({KEYS.pool(name): row for name, row in changes.items()})


def reserving(start: str, end: str) -> Manifest:
    return family("10.50.0.0/24", pool=[{"cidr": "10.50.0.0/24", "reservedRanges": [{"start": start, "end": end}]}])


def test_pod_ip_pool_is_ready_once_ipam_has_stored_its_cidrs(world: World) -> None:
    plan = world.apply(pod_pool(ipv4=reserving("10.50.0.0", "10.50.0.64"), allowLastIP=True))
    assert "spec.allowLastIP has no effect" in plan.warnings[0]
    assert world.cache.tables.conditions.rows[KEY][0].reason == "Pending"
    run_ipam(world)
    assert world.cache.tables.conditions.rows[KEY][0].status
    assert world.cache.pod_pools["blue"].row.reserved == ("10.50.0.0/26", "10.50.0.64/32")


@pytest.mark.parametrize(
    ("manifest", "message"),
    [
        (pod_pool(ipv4=family("10.244.8.0/24")), "10.244.8.0/24 overlaps pod pool default"),
        (pod_pool(ipv4=family("10.60.0.0/16")), "overlaps pod pool unapplied"),
        (pod_pool(ipv4=family("192.0.2.0/24")), "overlaps node n1 at 192.0.2.1"),
        (pod_pool(ipv4=family("10.96.0.0/12")), "overlaps the ClusterIP range"),
        (pod_pool(ipv4=family("203.0.113.0/24")), "overlaps LoadBalancer pool public"),
        (pod_pool(ipv4=family("198.51.100.0/24")), "overlaps the address 198.51.100.1 of Service shop/web"),
        (pod_pool("default"), "is a pool in the ipam component's settings, with 10.244.0.0/16 and maskSize 24"),
        (pod_pool(ipv4=None, ipv6=None), "needs ipv4, ipv6 or both"),
        (pod_pool(ipv4=family()), "needs a CIDR"),
        (pod_pool(ipv4=family("fd00::/64")), "must be an IPv4 CIDR"),
        (pod_pool(ipv4=family("224.0.0.0/24")), "pods cannot use multicast"),
        (pod_pool(ipv4=family("10.50.0.0/24", "10.50.0.0/25")), r"cidrs\[1\].*overlaps"),
        (pod_pool(ipv4=family("10.50.0.0/24", mask=23)), "maskSize"),
        (pod_pool(ipv4=family("10.50.0.0/24", mask=32)), "maskSize"),
        (pod_pool(ipv4=reserving("10.50.0.9", "10.50.0.1")), "less than start"),
        (pod_pool(ipv4=reserving("10.50.0.9", "fd00::1")), "must be within"),
    ],
)
def test_invalid_or_overlapping_pod_ip_pool_is_rejected(world: World, manifest: Manifest, message: str) -> None:
    world.apply(pool(), service(externalIPs=["198.51.100.1"]))
    world.apply(pod_pool("unapplied", ipv4=family("10.60.0.0/24"), ipv6=None))
    with pytest.raises((Refused, BadPolicy), match=message):
        world.apply(manifest)


def test_pod_ip_pool_update_cannot_drop_cidrs_allocated_to_nodes(world: World) -> None:
    world.apply(pod_pool())
    run_ipam(world)
    world.node(1, "", "10.50.0.64/26")
    world.apply(pod_pool(ipv4=family("10.50.0.0/23", "10.51.0.0/24")))
    for changed in (family("10.51.0.0/24"), family("10.50.0.0/24", mask=27)):
        with pytest.raises(Refused, match=r"10\.50\.0\.64/26.* node n1"):
            world.apply(pod_pool(ipv4=changed))
    (warning,) = world.delete(KEY).warnings
    assert warning.startswith("pod pool blue takes no new pods")


def test_cidrs_of_deleted_pod_ip_pool_are_advertised_while_node_has_them() -> None:
    world = AdvertisingWorld()
    entry = {"advertisementType": POD_POOL, "selector": {"matchLabels": {"io.cilium.podippool.name": "blue"}}}
    world.apply(pod_pool(), cluster_config(), peer_config(), advertisement(entry))
    run_ipam(world)
    world.node(1, "", "10.50.0.64/26")
    world.delete(KEY)
    run_ipam(world)
    assert [each.networks for each in world.rows["n1"].exports] == [("10.50.0.64/26",)]
