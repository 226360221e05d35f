"""Tests that ipam deletes its record of a removed node after a week, unless the node returns."""

import msgspec

from cilia.contracts.ids import NodeName
from cilia.contracts.keys import Keys
from services.ipam.orphans import KEEP_SECONDS, LastGrantGc
from tests.fakes.clock import in_fake_time
from tests.unit.ipam.test_grants import N1, N2, Replica, cluster, request

KEYS = Keys("test")


@in_fake_time
async def test_ipam_forgets_removed_node_after_a_week_unless_it_returns() -> None:
    replica, now_ns = Replica(cluster()), 10**18
    collection = LastGrantGc(replica.etcd, KEYS, replica.cache, lambda: now_ns)

    async def collect() -> list[str]:
        replica.catch_up()
        await collection.collect()
        return [key.rpartition("/")[2] for key in replica.etcd.keys(KEYS.former_grants)]

    for name, ipv4 in ((N1, "192.0.2.1"), (N2, "192.0.2.2"), (NodeName("n3"), "192.0.2.3")):
        await replica.grants.register(request(name, ipv4))
    await replica.removal.remove(N1)
    await replica.removal.remove(N2)
    assert await collect() == ["n1", "n2", "n3"]
    now_ns += KEEP_SECONDS * 10**9
    assert await collect() == ["n1", "n2", "n3"]
    await replica.grants.register(request(N2, "192.0.2.2"))
    now_ns += 10**9
    assert await collect() == ["n2", "n3"]


@in_fake_time
async def test_node_returning_during_gc_keeps_its_pod_cidr_record() -> None:
    replica = Replica(cluster())
    await replica.grants.register(request())
    await replica.removal.remove(N1)
    replica.catch_up()
    back = await replica.grants.register(request())
    await LastGrantGc(replica.etcd, KEYS, replica.cache).collect()
    kept = msgspec.json.decode(replica.etcd.value(KEYS.former_grant(N1)) or b"")
    assert (tuple(kept["cidrs"]), kept["removed_ns"]) == (back.row.pod_cidrs, 0)
