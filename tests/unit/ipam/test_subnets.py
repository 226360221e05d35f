"""A Docker network's subnet belongs to one node, overlaps nothing, and leaves with its block."""

import pytest

from cilia.contracts.ipam import ClaimSubnet
from cilia.runtime.errors import TooContended
from services.ipam import subnets
from services.ipam.errors import BadField
from services.ipam.usage import pool_usages
from services.operator.findings import pool_warnings
from tests.fakes.clock import in_fake_time
from tests.unit.ipam.test_grants import N1, N2, check, cluster, request
from tests.unit.ipam.test_pool_objects import Leader

SUBNET = "172.20.0.0/24"


async def claim(leader, cidr=SUBNET, node=N1, *, is_current=True):
    entered = await leader.grants.register(request(node, f"192.0.2.{node[1:]}"))
    if is_current:
        leader.catch_up()
    await leader.grants.grant_subnet(ClaimSubnet(node, entered.incarnation, cidr), ["172.16.0.0/12"])
    return entered


@pytest.mark.parametrize("is_node_removed", [False, True])
@in_fake_time
async def test_docker_subnet_has_a_pool_only_while_a_node_has_its_block(is_node_removed):
    leader = Leader(cluster())
    await claim(leader)
    entered = await claim(leader)
    assert set(await leader.settle()) == {"default", "docker_172-20-0-0-24"}
    assert check(leader.etcd)[SUBNET] == N1
    assert not pool_warnings(pool_usages(leader.cache, 1 << 62), 0.9)
    await (
        leader.removal.unregister(N1, entered.incarnation, only_stale=False)
        if is_node_removed
        else leader.grants.release_block(N1, SUBNET)
    )
    assert set(await leader.settle()) == {"default"}
    assert not leader.cache.lost_pools


@pytest.mark.parametrize(
    ("cidr", "node", "reason"),
    [
        (SUBNET, N2, "a Docker network on node n1 has it"),
        ("172.20.0.0/16", N2, "overlaps pod pool docker_172-20-0-0-24"),
        ("10.244.0.0/26", N2, "overlaps pod pool default"),
        ("192.0.2.0/24", N2, "overlaps node n1"),
        ("198.51.100.0/24", N2, "outside ipam's setting docker_subnets"),
        ("172.21.0.0/255.255.0.0", N2, "canonical"),
        ("172.21.0.0/31", N2, "block size"),
        ("fd00::/64", N2, "octets"),
        ("172.21.0.0/24", N1, "already has 1 subnets"),
    ],
)
@in_fake_time
async def test_unusable_docker_subnet_is_refused_by_name(monkeypatch, cidr, node, reason):
    monkeypatch.setattr(subnets, "MAX_SUBNETS", 1)
    leader = Leader(cluster())
    await claim(leader)
    with pytest.raises(BadField, match=f"subnet '{cidr}': .*{reason}"):
        await claim(leader, cidr, node)


@in_fake_time
async def test_ipam_replica_with_stale_cache_grants_no_overlapping_docker_subnet():
    leader = Leader(cluster())
    await claim(leader)
    with pytest.raises(TooContended):
        await claim(leader, "172.20.0.0/16", N2, is_current=False)
