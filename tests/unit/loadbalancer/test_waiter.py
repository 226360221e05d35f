"""Tests waiting for nodes to program a Service revision: how they are polled, and which count as
late.
"""

import asyncio
from functools import partial

import pytest

from cilia.bus.rpc.calls import serve_node
from cilia.contracts.ids import NodeName, Revision
from cilia.contracts.loadbalancer import AwaitServices, ServicesInForce
from cilia.contracts.realisation import Realised, WaitRealised
from cilia.contracts.services import SHARDS, shard_of
from tests.fakes.clock import in_fake_time, now, settle
from tests.unit.loadbalancer.replica import Replica, running
from tests.unit.loadbalancer.world import KEYS, service

SHARD = shard_of("shop/web")
ANSWER_SECONDS = 0.1


class Agents:
    """Agents that have all in force, but for those that are behind."""

    def __init__(self, replica: Replica, *nodes: str) -> None:
        self._replica = replica
        self.asked: list[tuple[str, AwaitServices]] = []
        self.behind: set[str] = set()
        self.realised_ns = 0
        self.announcements: dict[str, dict[str, str]] = {}
        for node in nodes or ("n1", "n2"):
            calls = {"services-await": (AwaitServices, partial(self._answer, node))}
            replica.tasks.append(asyncio.create_task(serve_node(replica.bus, NodeName(node), calls)))

    async def wait(self, revision: int = 0, *keys: str) -> Realised:
        await settle()
        return await self._replica.waiter.wait(WaitRealised(Revision(revision), 5, keys))

    async def _answer(self, node: str, question: AwaitServices) -> ServicesInForce:
        self.asked.append((node, question))
        await asyncio.sleep(ANSWER_SECONDS)
        return ServicesInForce(node not in self.behind, self.realised_ns, 3, "", self.announcements.get(node, {}))


@in_fake_time
async def test_concurrent_service_rollout_waits_share_one_request_per_node() -> None:
    async with running() as replica:
        agents, revision = Agents(replica), (await replica.apply(service())).revision
        await replica.rows()
        agents.realised_ns = replica.informer.cache.head.accepted_ns + 7_000_000
        (realised,) = set(await asyncio.gather(*(agents.wait(revision) for _ in range(50))))
        await asyncio.sleep(5)
        assert realised.complete
        assert realised.storing_milliseconds > 0
        assert [(each.node, each.milliseconds) for each in realised.nodes] == [("n1", 7), ("n2", 7)]
        assert [node for node, _ in agents.asked] == ["n1", "n2"]


@in_fake_time
async def test_service_rollout_wait_for_latest_revision_includes_pod_changes() -> None:
    async with running() as replica:
        agents = Agents(replica)
        applied = await replica.apply(service(backends=["198.51.100.1"]))
        gone = replica.etcd.remove(KEYS.endpoints + "n1/2")
        outside = replica.etcd.set(KEYS.flow_summary, b"")
        assert (await agents.wait()).revision >= outside
        _, question = agents.asked[0]
        assert (question.services[SHARD], question.backends[SHARD]) == (applied.revision, gone)
        assert sum(at < applied.revision for at in question.backends.values()) == SHARDS - 1


@in_fake_time
async def test_response_for_older_revision_does_not_complete_service_rollout_wait() -> None:
    async with running() as replica:
        agents = Agents(replica)
        first = asyncio.create_task(agents.wait())
        await asyncio.sleep(ANSWER_SECONDS / 2)
        revision = (await replica.apply(service())).revision
        assert (await agents.wait(revision)).complete
        assert [question.services[SHARD] == revision for _, question in agents.asked] == [False, False, True, True]
        assert (await first).complete


@pytest.mark.parametrize("fault", ["absent", "behind", "stale"])
@in_fake_time
async def test_service_rollout_wait_reports_lagging_nodes(fault: str) -> None:
    async with running() as replica:
        agents = Agents(replica, "n1") if fault == "absent" else Agents(replica)
        if fault == "behind":
            agents.behind.add("n2")
        elif fault == "stale":
            replica.etcd.set(KEYS.stale + "n2", b"[1]")
        realised = await agents.wait()
        assert (realised.complete, realised.stragglers, realised.nodes[0].node) == (False, ("n2",), "n1")
        assert len(agents.asked) < 25


@in_fake_time
async def test_service_rollout_wait_ends_when_lagging_nodes_catch_up_or_are_removed() -> None:
    async with running() as replica:
        agents = Agents(replica, "n1")
        agents.behind.add("n1")
        asyncio.get_running_loop().call_later(1, agents.behind.clear)
        asyncio.get_running_loop().call_later(2, replica.etcd.remove, KEYS.nodes + "n2")
        assert (await agents.wait()).complete
        assert 2 <= now() < 3


@in_fake_time
async def test_new_service_rollout_wait_polls_nodes_again() -> None:
    async with running() as replica:
        agents = Agents(replica)
        first = await agents.wait()
        agents.behind.add("n1")
        assert (first.stragglers, (await agents.wait(first.revision)).stragglers) == ((), ("n1",))


@in_fake_time
async def test_service_rollout_wait_is_incomplete_for_future_revision_or_without_etcd() -> None:
    async with running() as replica:
        agents = Agents(replica)
        assert not (await agents.wait(10_000)).complete
        replica.etcd.away = True
        assert not (await agents.wait()).complete


@in_fake_time
async def test_service_rollout_wait_repolls_only_lagging_nodes_in_large_cluster(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("cilia.bus.rpc.fanout.SMALL_CLUSTER_NODES", 0)
    async with running() as replica:
        agents = Agents(replica)
        agents.behind.add("n1")
        assert (await agents.wait()).stragglers == ("n1",)
        asked = [node for node, _ in agents.asked]
        assert asked.count("n1") > asked.count("n2") == 1


@in_fake_time
async def test_service_wait_ends_when_one_node_announces_the_address() -> None:
    async with running() as replica:
        agents, revision = Agents(replica), (await replica.apply(service())).revision
        agents.announcements = {node: {"192.0.2.1": "eth0 is down"} for node in ("n1", "n2")}
        found = await agents.wait(revision, "Service/shop/web")
        assert (found.complete, found.reasons) == (False, ("n1 and 1 more: no node announces 192.0.2.1: eth0 is down",))
        agents.announcements["n2"] = {"192.0.2.1": ""}
        assert (await agents.wait(revision, "Service/shop/web")).complete


@in_fake_time
async def test_load_balancer_without_an_address_blocks_only_its_own_wait() -> None:
    async with running() as replica:
        agents = Agents(replica)
        await replica.apply(service(type="LoadBalancer"))
        revision = (await replica.apply(service("other"))).revision
        found = await agents.wait(revision, "Service/shop/web")
        assert not found.complete
        assert found.reasons[0].startswith("Service/shop/web: no IPv4 address")
        assert (await agents.wait(revision, "Service/shop/other")).complete
