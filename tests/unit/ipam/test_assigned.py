"""Tests how ipam uses the pod CIDRs that Kubernetes assigns to nodes."""

import pytest

from services.ipam.errors import BadField, BlockTaken
from tests.fakes.clock import in_fake_time
from tests.unit.ipam.test_grants import BLOCKS, N1, N2, Replica, check, cluster, request

DUAL = {"default": "10.244.0.0/24/26", "six": "fd00::/48/64"}


@in_fake_time
async def test_kubernetes_assigned_pod_cidrs_replace_previous_cidrs_of_node() -> None:
    etcd = cluster(**DUAL)
    replica = Replica(etcd)
    former = await replica.grants.register(request(pool6="six"))
    replica.catch_up()
    wanted = (next(each for each in BLOCKS if each not in former.row.pod_cidrs), "fd00:0:0:7::/64")
    asking = request(pool6="six", assigned=wanted, blocks=former.row.pod_cidrs)
    entered = await replica.grants.register(asking)
    assert (entered.row.pod_cidrs, entered.incarnation) == (wanted, former.incarnation)
    assert check(etcd) == dict.fromkeys(wanted, "n1")
    assert await replica.grants.register(asking) == entered


@in_fake_time
async def test_pod_cidr_is_reassigned_only_after_previous_node_is_removed() -> None:
    etcd = cluster()
    replica, lagging = Replica(etcd), Replica(etcd)
    former = await replica.grants.register(request(assigned=(BLOCKS[0],)))
    replica.catch_up()
    successor = request(N2, "192.0.2.2", assigned=(BLOCKS[0],))
    for each, whose in ((replica, "allocated to node 'n1'"), (lagging, "allocated to another node")):
        with pytest.raises(BlockTaken, match=f"{BLOCKS[0]} is still {whose}"):
            await each.grants.register(successor)
    await replica.removal.unregister(N1, former.incarnation, only_stale=False)
    await replica.grants.register(successor)
    assert check(etcd) == {BLOCKS[0]: "n2"}


@in_fake_time
async def test_two_nodes_can_swap_pod_cidrs() -> None:
    etcd = cluster()
    grants = Replica(etcd).grants
    await grants.register(request(assigned=(BLOCKS[0],)))
    await grants.register(request(N2, "192.0.2.2", assigned=(BLOCKS[1],)))
    with pytest.raises(BlockTaken):
        await grants.register(request(assigned=(BLOCKS[1],)))
    await grants.register(request(N2, "192.0.2.2", assigned=(BLOCKS[0],)))
    await grants.register(request(assigned=(BLOCKS[1],)))
    assert check(etcd) == {BLOCKS[0]: "n2", BLOCKS[1]: "n1"}


@in_fake_time
@pytest.mark.parametrize(
    ("assigned", "said"),
    [
        (("10.9.0.0/26",), "outside the pod address pool default=10.244.0.0/24/26"),
        (("10.244.0.0/25",), "has /26 blocks"),
        (("10.244.0.0/255.255.255.192",), "write it as 10.244.0.0/26"),
        (("fd00::/64",), "one block from each"),
        (tuple(BLOCKS[:2]), "one block from each"),
    ],
)
async def test_pod_cidr_not_matching_pool_is_rejected_without_changes(assigned: tuple[str, ...], said: str) -> None:
    etcd = cluster(**DUAL)
    grants = Replica(etcd).grants
    await grants.register(request())
    before = check(etcd)
    with pytest.raises(BadField, match=said) as refused:
        await grants.register(request(assigned=assigned))
    assert refused.value.problem.value == ",".join(assigned)
    assert check(etcd) == before
