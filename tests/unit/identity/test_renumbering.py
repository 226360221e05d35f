"""Tests when a cluster's identity range may change, and how its pods move to the new range."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
import pytest

from cilia.contracts.agent import EndpointReference
from cilia.contracts.identities import Numbering
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.messages import Empty
from cilia.contracts.realisation import Realised, WaitKnown
from cilia.contracts.tables import Endpoint
from cilia.runtime.errors import BadConfig, Refused, Unavailable
from cilia.store.kvstore import put
from cilia.store.replica.live_rows import restore_rows
from services.identity.numbering import store_numbering
from services.identity.recovery import rows_to_restore
from services.identity.renumbering import Renumbering
from tests.fakes.clock import end, in_fake_time, settle
from tests.fakes.etcd import FakeEtcd
from tests.unit.agent.scripted_bus import ScriptedBus
from tests.unit.identity.test_gc import KEYS, WEB, Replica

NONE, THREE, FOUR = Numbering(), Numbering(3), Numbering(4)
N1, N2, POD = NodeName("n1"), NodeName("n2"), EndpointId(1)
ROUNDS = 10.0
"""Time in which all of a renumbering is done that can be."""


def stored(etcd: FakeEtcd) -> Numbering | None:
    value = etcd.value(KEYS.numbering)
    return None if value is None else msgspec.json.decode(value, type=Numbering)


@in_fake_time
async def test_first_cluster_id_is_assigned_without_confirmation() -> None:
    etcd = FakeEtcd()
    await store_numbering(etcd, KEYS, NONE, NONE)
    assert etcd.keys() == []
    await store_numbering(etcd, KEYS, THREE, NONE)
    revision = etcd.revision
    await store_numbering(etcd, KEYS, THREE, NONE)
    assert (stored(etcd), etcd.revision) == (THREE, revision)


@pytest.mark.parametrize(
    ("wanted", "said"), [(FOUR, "'cluster_id' = 4"), (NONE, "'cluster_id' = 0"), (Numbering(3, 9), "_bits' = 9")]
)
@in_fake_time
async def test_changing_cluster_id_needs_confirmation_and_no_remote_clusters(wanted: Numbering, said: str) -> None:
    """A replica with different numbering is refused, and so is renumbering within a mesh."""
    etcd = FakeEtcd()
    await store_numbering(etcd, KEYS, THREE, NONE)
    with pytest.raises(BadConfig, match=f"{said}.*former_cluster_id=3"):
        await store_numbering(etcd, KEYS, wanted, NONE)
    etcd.set(KEYS.remotes + "paris", b"{}")
    with pytest.raises(BadConfig, match=f"{said}.*paris; to keep it, set cluster_id(=3|_bits=8).*disconnect"):
        await store_numbering(etcd, KEYS, wanted, THREE)
    assert stored(etcd) == THREE
    etcd.remove(KEYS.remotes + "paris")
    await store_numbering(etcd, KEYS, wanted, THREE)
    assert stored(etcd) == wanted


@in_fake_time
async def test_one_of_two_replicas_with_conflicting_cluster_ids_is_rejected() -> None:
    etcd = FakeEtcd()
    starts = (store_numbering(etcd, KEYS, each, NONE) for each in (THREE, FOUR))
    outcomes = await asyncio.gather(*starts, return_exceptions=True)
    assert [each for each, outcome in zip((THREE, FOUR), outcomes, strict=True) if outcome is None] == [stored(etcd)]


class Cluster(Replica):
    """A replica of the former numbering with two nodes, whose agents do as they are asked."""

    def __init__(self) -> None:
        super().__init__(FakeEtcd())
        self.absent: set[NodeName] = set()
        self.stragglers: tuple[NodeName, ...] = ()
        bus = ScriptedBus()
        bus.request = self._answer  # type: ignore[method-assign, assignment]
        self.renumbering = Renumbering(bus.as_bus(), self.pods, self.gc, lambda: self.leading, 1.0)

    async def _answer(self, subject: str, message: object, _: type, timeout: float = 0.0) -> object:
        if isinstance(message, WaitKnown):
            return Realised(message.revision, not self.stragglers, stragglers=self.stragglers)
        assert message == EndpointReference(POD)
        if (node := NodeName(subject.split(".")[-2])) in self.absent:
            raise Unavailable(node, "no answer")
        await self.publish(node)
        return Empty()

    async def publish(self, node: NodeName) -> Identity:
        def row(identity: Identity) -> bytes:
            return msgspec.json.encode(Endpoint(node, POD, identity, f"10.0.0.{node[1]}"))

        return (await self.pods.allocate(WEB, lambda identity: put(KEYS.endpoint(node, POD), row(identity))))[0]

    def identities_of_pods(self) -> list[Identity]:
        return [row.identity for row in sorted(self.cache.endpoints.rows, key=lambda row: row.node)]


@asynccontextmanager
async def renumbered() -> AsyncIterator[tuple[Cluster, Identity]]:
    """Yield a cluster that has just got an id, and the identity that its two pods have had."""
    cluster = Cluster()
    tasks = [asyncio.create_task(loop()) for loop in (cluster.follow, cluster.renumbering.run)]
    try:
        await settle()
        stray, _ = await cluster.publish(N1), await cluster.publish(N2)
        await store_numbering(cluster.etcd, KEYS, THREE, NONE)
        await settle()
        yield cluster, stray
    finally:
        await end(*tasks)


@in_fake_time
async def test_cluster_id_change_moves_all_pods_to_new_identity_range() -> None:
    """All pods are renumbered, even by a replica that still has the previous settings."""
    async with renumbered() as (cluster, stray):
        assert cluster.cache.strays == {stray}
        await asyncio.sleep(ROUNDS)
        twin, other = cluster.identities_of_pods()
        assert twin == other
        assert twin in THREE.numbers
        assert cluster.etcd.keys(KEYS.all_identities) == [KEYS.identity(twin), KEYS.numbering, KEYS.identity_value(WEB)]
        assert cluster.etcd.value(KEYS.identity_value(WEB)) == str(twin).encode()
        assert cluster.cache.strays == set()


@in_fake_time
async def test_cluster_id_change_switches_pod_identity_only_after_all_nodes_know_it() -> None:
    async with renumbered() as (cluster, stray):
        cluster.stragglers = (N2,)
        await asyncio.sleep(ROUNDS)
        assert cluster.identities_of_pods() == [stray, stray]
        assert await cluster.publish(NodeName("n3")) in THREE.numbers


@in_fake_time
async def test_cluster_id_change_keeps_old_pod_identity_while_agent_is_down() -> None:
    async with renumbered() as (cluster, stray):
        cluster.absent = {N1}
        await asyncio.sleep(10 * ROUNDS)
        kept, twin = cluster.identities_of_pods()
        assert (kept, cluster.cache.identities) == (stray, {stray: WEB, twin: WEB})
        cluster.absent = set()
        await asyncio.sleep(ROUNDS)
        assert cluster.cache.identities == {twin: WEB}


@in_fake_time
async def test_stale_replica_allocates_no_identity_in_range_of_old_cluster_id() -> None:
    async with renumbered() as (cluster, _):
        twin = await cluster.publish(N1)
        frozen = Replica(cluster.etcd)
        for labels in (WEB, "k8s:app=new;"):
            with pytest.raises(Refused, match="try again"):
                await frozen.allocate(labels)
        assert cluster.etcd.value(KEYS.identity_value(WEB)) == str(twin).encode()


@in_fake_time
async def test_cluster_id_change_survives_etcd_restore_and_key_deletion() -> None:
    async with renumbered() as (cluster, _):
        twin, restored = await cluster.publish(N1), FakeEtcd()
        await settle()
        await restore_rows(restored, rows_to_restore(KEYS, cluster.cache))
        assert (stored(restored), restored.value(KEYS.identity_value(WEB))) == (THREE, str(twin).encode())
        cluster.etcd.remove(KEYS.numbering)
        await asyncio.sleep(ROUNDS)
        assert (stored(cluster.etcd), cluster.identities_of_pods()) == (THREE, [twin, twin])
