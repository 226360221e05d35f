"""Tests that the scale benchmark's bulk writes equal the records that real components write."""

import re
from random import Random

import msgspec

from bench.scale.population import Growth, pods_of
from bench.scale.rows import POOL, block_of, endpoint_row, node_row, rows_of_node, rows_of_pods
from cilia.contracts.identities import prefix_range
from cilia.contracts.identity_service import PublishEndpoint
from cilia.contracts.ids import Identity
from cilia.contracts.ipam import RegisterNode
from cilia.contracts.keys import Keys
from cilia.contracts.tables import Pool
from cilia.store.kvstore import Reset
from cilia.store.replica.informer import apply_events
from cilia.store.replica.unreadable import Unreadable
from services.identity.allocator import Allocator
from services.identity.cache import IdentityCache
from services.identity.requests import Requests
from services.ipam.cache import IpamCache
from services.ipam.grants import BlockAllocator
from tests.fakes.clock import in_fake_time
from tests.fakes.etcd import FakeEtcd

KEYS = Keys("test")
NODE = 777


@in_fake_time
async def test_benchmark_writes_same_node_and_pod_data_as_real_components() -> None:
    etcd, ipam = FakeEtcd(), IpamCache(KEYS)
    pool = {KEYS.pool(POOL): msgspec.json.encode(Pool("10.0.0.0/8", 24))}
    await etcd.put_many(pool.items())
    apply_events(ipam, Reset(etcd.revision, tuple(etcd.records.values())), Unreadable())
    grants, row = BlockAllocator(etcd, KEYS, ipam, Random(1)), node_row(NODE)
    entered = await grants.register(RegisterNode(row.name, row.ipv4, blocks=(block_of(NODE),)))
    await grants.store_addresses(row.name, entered.incarnation, (row.ipv4,))

    (pod,) = (each for each in pods_of(Growth(range(NODE + 1), range(NODE + 1), range(NODE + 1))) if each.node == NODE)
    cache = IdentityCache(KEYS)
    pods = Allocator(etcd, KEYS, cache, range(pod.identity, pod.identity + 1), Random(1))
    cidrs = Allocator(etcd, KEYS, cache, prefix_range(), Random(1))
    requests = Requests(etcd, KEYS, pods, cidrs, cache, lambda: etcd.revision)
    asked = msgspec.structs.replace(endpoint_row(pod), identity=Identity(0))
    await requests.publish(PublishEndpoint(asked, tuple(map(str, pod.labels)), entered.incarnation))

    written = {key: re.sub(rb'"granted_ns":\d+', b'"granted_ns":0', each.value) for key, each in etcd.records.items()}
    assert written == pool | dict(rows_of_node(KEYS, NODE)) | dict(rows_of_pods(KEYS, [pod]))
