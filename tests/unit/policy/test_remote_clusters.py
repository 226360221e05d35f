"""Tests that policy replicas use imported identities as peers, without waiting for remote nodes."""

import msgspec
import pytest

from cilia.contracts.ids import EndpointId, NodeName, Revision
from cilia.contracts.labels import CLUSTER, canonical
from cilia.contracts.tables import Endpoint, PolicyObject
from cilia.model.policy.engine.rules import Clusters
from cilia.model.policy.language.enforcement import Enforcement
from services.policy.changes.errors import TooManyEntries
from tests.fakes.clock import in_fake_time, settle
from tests.fakes.etcd import FakeEtcd
from tests.unit.model.policy.mesh import B_WEB, B
from tests.unit.policy.changes_of import identity, policy
from tests.unit.policy.replica import KEYS, Replica, replica, small_cluster

EVERYWHERE = PolicyObject("CiliaEnforcement", "", "cluster", Enforcement(peer_clusters=Clusters.ALL).document)


def put_remote(etcd: FakeEtcd, number: int | str, *labels: str) -> Revision:
    text = canonical(identity(0, "k8s:role=peer", *labels).labels or ())
    return Revision(etcd.set(f"{KEYS.remote_identities}b/{number}", text.encode()))


def peers_of(one: Replica) -> set[int]:
    return {row.key.identity for row in one.rows() if row.subject == 301 and 256 <= row.key.identity < 1 << 24}


@in_fake_time
async def test_changing_default_mesh_scope_of_selectors_updates_all_policy_replicas() -> None:
    etcd = small_cluster()
    put_remote(etcd, B_WEB, "k8s:app=db", f"k8s:{CLUSTER}=b")
    pod = Endpoint(NodeName("b/n1"), EndpointId(1), B_WEB, "10.2.0.1")
    etcd.set(f"{KEYS.remote_endpoints}b/n1/1", msgspec.json.encode(pod))
    async with replica(etcd) as one, replica(etcd) as other:
        for row, peers in ((policy("db", "db", 80), {302}), (EVERYWHERE, {302, B_WEB})):
            changed = await one.store.apply([row])
            for each in (one, other):
                await each.informer.reach(changed.revision)
                assert peers_of(each) == peers
        assert str(B_WEB) not in one.resolver.rows
        assert one.informer.nodes.nodes == {"n1", "n2"}
        await etcd.delete(f"{KEYS.remote_identities}b/{B_WEB}")
        await settle()
        assert peers_of(one) == {302}


@in_fake_time
async def test_forged_remote_cluster_identities_change_no_policy_map_entries() -> None:
    """The rows have no cluster label, the local cluster's label, or identities that no pod has."""
    etcd = small_cluster()
    async with replica(etcd) as one:
        await one.informer.reach((await one.store.apply([policy("db", "db", 80)])).revision)
        before = one.rows()
        put_remote(etcd, B_WEB)
        put_remote(etcd, B_WEB + 1, f"k8s:{CLUSTER}=")
        for number in (1, 255, 1 << 24 | 1, "x", "1/2"):
            last = put_remote(etcd, number)
        await one.informer.reach(last)
        assert (one.rows(), len(one.informer.unreadable)) == (before, 5)


@in_fake_time
async def test_policy_change_is_rejected_if_remote_peers_overflow_policy_map() -> None:
    etcd = small_cluster()
    for number in B.numbers[:100]:
        put_remote(etcd, number, f"k8s:copy={number}")
    async with replica(etcd, capacity=100) as one:
        await one.informer.reach((await one.store.apply([policy("db", "db", 80)])).revision)
        with pytest.raises(TooManyEntries):
            await one.store.apply([EVERYWHERE])
        assert peers_of(one) == {302}


@in_fake_time
async def test_rule_that_overflows_policy_map_with_remote_cluster_peers_can_be_removed() -> None:
    etcd = small_cluster()
    async with replica(etcd, capacity=100) as one:
        await one.store.apply([policy("db", "db", 80), EVERYWHERE])
        for number in B.numbers[:100]:
            last = put_remote(etcd, number, f"k8s:copy={number}")
        await one.informer.reach(last)
        with pytest.raises(TooManyEntries):
            await one.store.apply([policy("db", "db", 81)])
        at_home = msgspec.structs.replace(EVERYWHERE, document=Enforcement().document)
        await one.informer.reach((await one.store.apply([at_home])).revision)
        assert peers_of(one) == {302}
