"""Replacing a pool that no pod uses, also while pods and nodes arrive."""

from ipaddress import ip_network

import msgspec
import pytest

from cilia.contracts.ids import EndpointId, Identity
from cilia.contracts.tables import Endpoint
from cilia.runtime.errors import BadConfig, TooContended
from services.ipam.pool_store import store_pools
from services.ipam.pools import parse_pools
from tests.fakes.clock import in_fake_time
from tests.fakes.etcd import FakeEtcd
from tests.unit.ipam.test_grants import KEYS, N1, Replica, check, cluster, request

NEW = parse_pools(["default=10.9.0.0/24/24"])


def add_pod(etcd: FakeEtcd, block: str) -> None:
    pod = Endpoint(N1, EndpointId(1), Identity(256), str(ip_network(block)[2]), namespace="shop", name="web")
    etcd.set(KEYS.endpoint(N1, pod.id), msgspec.json.encode(pod))


@in_fake_time
async def test_ipam_pool_replacement_keeps_node_and_its_cidrs_from_other_pools() -> None:
    replica = Replica(cluster(default="10.1.0.0/24/24", blue="10.2.0.0/24/24"))
    own = request(blocks=("10.2.0.0/24", "10.1.0.0/24"))
    before = await replica.grants.register(own)
    add_pod(replica.etcd, "10.2.0.0/24")
    await store_pools(replica.etcd, KEYS, NEW)
    assert check(replica.etcd) == {"10.2.0.0/24": N1}
    replica.catch_up()
    assert (await replica.grants.register(own)).incarnation == before.incarnation
    assert check(replica.etcd) == {"10.2.0.0/24": N1, "10.9.0.0/24": N1}


@in_fake_time
async def test_ipam_pool_replacement_fails_if_pod_starts_concurrently() -> None:
    etcd = cluster()
    (block,) = (await Replica(etcd).grants.register(request())).row.pod_cidrs
    etcd.before_txn.append(lambda: add_pod(etcd, block))
    with pytest.raises(BadConfig, match=r"10\.9\.0\.0/24/24.*10\.244\.0\.0/24/26 is in use by pod shop/web"):
        await store_pools(etcd, KEYS, NEW)
    assert check(etcd) == {block: N1}


@in_fake_time
async def test_lagging_ipam_replica_allocates_no_cidr_from_replaced_pool() -> None:
    lagging = Replica(cluster())
    await store_pools(lagging.etcd, KEYS, NEW)
    with pytest.raises(TooContended):
        await lagging.grants.register(request())
    assert not check(lagging.etcd)


@in_fake_time
async def test_replacement_ipam_pool_containing_node_ip_is_rejected() -> None:
    etcd = cluster()
    await Replica(etcd).grants.register(request(ipv4="10.9.0.11"))
    with pytest.raises(BadConfig, match=r"10\.9\.0\.11 of node n1"):
        await store_pools(etcd, KEYS, NEW)


@in_fake_time
async def test_unreadable_endpoint_prevents_ipam_pool_replacement() -> None:
    etcd = cluster()
    etcd.set(KEYS.endpoint(N1, EndpointId(1)), b"{")
    with pytest.raises(BadConfig, match=r"endpoints/n1/1.*unreadable"):
        await store_pools(etcd, KEYS, NEW)


@in_fake_time
async def test_ipam_pool_containing_gateway_of_a_pod_cannot_be_replaced() -> None:
    etcd = cluster(default="10.1.0.0/24/24", blue="10.2.0.0/24/24")
    await Replica(etcd).grants.register(request(blocks=("10.1.0.0/24", "10.2.0.0/24")))
    add_pod(etcd, "10.2.0.0/24")
    with pytest.raises(BadConfig, match="in use by pod shop/web"):
        await store_pools(etcd, KEYS, NEW)
