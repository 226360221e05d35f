"""Tests how the leader moves running pods when a criterion begins or ceases to count."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import msgspec
import pytest

from cilia.contracts.identity_service import AllocatePrefixes, PublishEndpoint
from cilia.contracts.ids import Incarnation
from cilia.contracts.labels import security_labels
from cilia.contracts.messages import Empty
from cilia.contracts.pod_criteria import ANY_CRITERION, PendingPods, PodCriterion, PodCriterionKind
from cilia.contracts.realisation import Realised, WaitKnown
from cilia.contracts.tables import ADDRESSES, Endpoint, Node
from cilia.runtime.concurrency.deadline import use_deadline
from cilia.runtime.errors import Refused, Unavailable
from cilia.store.replica.relabelling import read_relabelling, relabel_pods
from services.identity.cache import IdentityCache
from services.identity.relabelling import OVERDUE_SECONDS, Relabeller, store_rules
from services.identity.requests import Requests
from tests.fakes.clock import end, in_fake_time, now, settle
from tests.fakes.etcd import FakeEtcd
from tests.unit.agent.scripted_bus import ScriptedBus
from tests.unit.identity.test_criteria import POD_NAME, SELECTING, stored
from tests.unit.identity.test_gc import KEYS, Replica

CRITERION = PodCriterion(PodCriterionKind.LABEL, "shop", POD_NAME)
POLICY = stored(SELECTING["subject"])
LINGER, ROUNDS = 100.0, 5.0
NODES = ("n1", "n2")


class Cluster(Replica):
    """A leader, and two nodes with one pod of a StatefulSet each."""

    def __init__(self):
        super().__init__(FakeEtcd())
        self.absent, self.stragglers, self.republished, self.identities = set(), (), set(), {}
        self.requests = Requests(self.etcd, KEYS, self.pods, self.pods, self.cache, lambda: self.etcd.revision)
        scripted = ScriptedBus()
        scripted.request = self._answer
        self.bus, barrier = scripted.as_bus(), SimpleNamespace(wait_for=lambda: asyncio.sleep(0))
        self.relabeller = Relabeller(self.bus, self.pods, barrier, rules=(), linger_seconds=LINGER)
        row = lambda name: msgspec.json.encode(Node(name, "192.0.2.1", pod_cidrs=(f"10.0.{name[1]}.0/24",)))  # noqa: E731
        self._incarnations = {name: Incarnation(self.etcd.set(KEYS.node(name), row(name))) for name in NODES}

    async def _answer(self, subject, message, _, timeout=0.0):
        if isinstance(message, WaitKnown):
            return Realised(message.revision, not self.stragglers, stragglers=self.stragglers)
        if isinstance(message, AllocatePrefixes):
            return await self.requests.prefixes(message)
        *_, node, call = subject.split(".")
        if node in self.absent:
            raise Unavailable(node, "no answer")
        if call == "endpoint-get":
            return SimpleNamespace(labels=labels_on(node))
        self.republished.add(node)
        await self.publish(node)
        return Empty()

    async def publish(self, node, **fields):
        row = Endpoint(node, 1, self.identities.get(node, 0), f"10.0.{node[1]}.2", namespace="shop", **fields)
        published = await self.requests.publish(PublishEndpoint(row, labels_on(node), self._incarnations[node]))
        self.identities[node] = published.endpoint.identity

    def moved(self):
        """Return the nodes whose pod has its name in its identity."""
        return {row.node for row in self.cache.endpoints.rows if POD_NAME in self.cache.identities[row.identity]}

    def twins(self):
        return {row.twin_identity for row in self.cache.endpoints.rows} - {0}

    async def pending(self):
        return (await read_relabelling(self.etcd, KEYS)).pending

    async def prepare(self, seconds=60.0):
        with use_deadline(now() + seconds):
            await relabel_pods(self.bus, self.etcd, KEYS, [CRITERION])


def labels_on(node):
    return security_labels("shop", {"app": "web", POD_NAME: f"web-{node}"}, {})


@asynccontextmanager
async def running():
    cluster = Cluster()
    tasks = [asyncio.create_task(loop()) for loop in (cluster.follow, cluster.relabeller.run)]
    try:
        await settle()
        for node in NODES:
            await cluster.publish(node)
        await asyncio.sleep(ROUNDS)
        yield cluster
        assert not any(each.done() for each in tasks)
    finally:
        await end(*tasks)


@in_fake_time
async def test_pods_move_before_a_change_is_stored_and_return_long_after_its_deletion():
    async with running() as cluster:
        assert cluster.republished == set()
        await cluster.prepare()
        assert cluster.moved() == set(NODES)
        cluster.etcd.set(*POLICY)
        await asyncio.sleep(3 * LINGER)
        cluster.etcd.remove(POLICY[0])
        await asyncio.sleep(LINGER - ROUNDS)
        assert (cluster.moved(), cluster.twins()) == (set(NODES), set())
        await asyncio.sleep(3 * ROUNDS)
        assert (cluster.moved(), await cluster.pending()) == (set(), {})


@in_fake_time
async def test_change_is_refused_while_an_agent_is_briefly_down_and_pending_once_it_is_overdue():
    async with running() as cluster:
        cluster.absent = {"n2"}
        with pytest.raises(Refused, match=f"not stored.*pods on n2 do not include the label {POD_NAME}"):
            await cluster.prepare(seconds=5)
        await cluster.prepare()
        assert await cluster.pending() == {str(CRITERION): PendingPods(("n2",), is_overdue=True)}
        cluster.absent = set()
        await asyncio.sleep(ROUNDS)
        assert (cluster.moved(), await cluster.pending()) == (set(NODES), {})


@in_fake_time
async def test_change_does_not_wait_for_a_stale_node():
    async with running() as cluster:
        cluster.absent, cluster.stragglers = {"n2"}, ("n2",)
        cluster.etcd.set(KEYS.stale_node("n2"), b"[1]")
        await cluster.prepare(seconds=5)
        assert cluster.moved() == {"n1"}


@in_fake_time
async def test_pod_waits_for_nodes_that_would_drop_its_new_identity_but_a_selector_does_not_wait_for_ever():
    async with running() as cluster:
        cluster.stragglers = ("n3",)
        cluster.etcd.set(*POLICY)
        await asyncio.sleep(OVERDUE_SECONDS - ROUNDS)
        assert cluster.moved() == set()
        await asyncio.sleep(2 * ROUNDS)
        assert cluster.moved() == set(NODES)
        cluster.etcd.remove(POLICY[0])
        await asyncio.sleep(3 * LINGER)
        assert (cluster.moved(), await cluster.pending()) == (set(NODES), {})


@in_fake_time
async def test_pod_stays_pending_until_its_agent_has_switched_although_its_row_is_new():
    async with running() as cluster:
        publish, switched = cluster.publish, asyncio.Event()

        async def publish_slowly(node):
            await publish(node)
            await switched.wait()

        cluster.publish = publish_slowly
        cluster.etcd.set(*POLICY)
        await asyncio.sleep(ROUNDS)
        assert (cluster.moved(), await cluster.pending()) == (set(NODES), {str(CRITERION): PendingPods(NODES)})
        assert len(cluster.twins()) == 1  # the shared identity of before
        switched.set()
        await asyncio.sleep(ROUNDS)
        assert await cluster.pending() == {}


@in_fake_time
async def test_row_of_release_0_4_is_rewritten_only_once_a_selector_may_need_its_labels():
    async with running() as cluster:
        for row in [*cluster.cache.endpoints.rows]:
            cluster.etcd.set(KEYS.endpoint(row.node, row.id), msgspec.json.encode(msgspec.structs.astuple(row)[:13]))
        await asyncio.sleep(ROUNDS)
        assert cluster.republished == set()
        await cluster.prepare()
        assert cluster.moved() == set(NODES)


@in_fake_time
async def test_pod_of_a_node_that_runs_cilium_moves_without_an_agent():
    async with running() as cluster:
        await cluster.publish("n2", is_on_cilium=True)
        await cluster.prepare()
        assert (cluster.moved(), cluster.republished) == (set(NODES), {"n1"})


@in_fake_time
async def test_remote_pod_is_pending_only_for_a_selector_that_covers_its_cluster():
    async with running() as cluster:
        row = Endpoint("west/n1", 1, 70_000, "10.9.0.2", namespace="shop", omitted_labels=(f"k8s:{POD_NAME}",))
        cluster.etcd.set(KEYS.remote_endpoints + "west/n1/1", msgspec.json.encode(row))
        await cluster.prepare(seconds=5)
        in_mesh = CRITERION._replace(kind=PodCriterionKind.MESH_LABEL)
        await relabel_pods(cluster.bus, cluster.etcd, KEYS, [in_mesh])
        assert await cluster.pending() == {str(in_mesh): PendingPods(("west/n1",), is_overdue=True)}
        cluster.etcd.remove(KEYS.remote_endpoints + "west/n1/1")
        await asyncio.sleep(ROUNDS)
        assert await cluster.pending() == {}


@in_fake_time
async def test_criteria_that_are_too_many_to_list_are_all_pending(monkeypatch):
    monkeypatch.setattr("services.identity.relabelling.MAX_PENDING", 0)
    async with running() as cluster:
        cluster.absent = {"n2"}
        with pytest.raises(Refused, match=f"pods on n2 do not include the label {POD_NAME}"):
            await cluster.prepare(seconds=5)
        assert [*await cluster.pending()] == [ANY_CRITERION]


def test_moving_pod_has_its_address_under_both_identities_and_its_own_claim_wins():
    cache, key, table = IdentityCache(KEYS), KEYS.endpoint("n1", 1), {}

    def claims_after(changes):
        table.update((each.key.identity, each.row) for each in changes if each.table is ADDRESSES)
        return {identity: row.since for identity, row in table.items() if row}

    def write(revision, identity, twin):
        row = Endpoint("n1", 1, identity, "10.0.1.2", twin_identity=twin)
        return claims_after(cache.put(key, msgspec.json.encode(row), revision))

    assert write(10, 300, 301) == {300: 10, 301: 9}
    assert write(20, 301, 300) == {300: 19, 301: 20}
    assert write(30, 301, 0) == {301: 30}
    write(40, 301, 302)
    assert claims_after(cache.delete(key)) == {}


@in_fake_time
async def test_replica_records_changed_rules_before_it_leads():
    etcd = FakeEtcd()
    await store_rules(etcd, KEYS, ())
    assert etcd.keys() == []
    await store_rules(etcd, KEYS, ("app",))
    assert (await read_relabelling(etcd, KEYS)).rules == ("app",)
