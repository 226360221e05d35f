"""Tests that Pod and Node data reaches agents from the API server, despite faults along
the path.
"""

import asyncio
import signal
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TypeVar

from cilia.contracts.ids import NodeName
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty
from cilia.contracts.replicas import REPLICA_STATUS
from cilia.contracts.tables import Table
from cilia.contracts.workloads import MACHINES, WORKLOADS, Machine, Workload, WorkloadKey
from cilia.table.subscriber import TableSubscriber
from laboratory.kubernetes.fake_api.objects import namespace, node, pod
from laboratory.kubernetes.fake_api.server import FakeApiServer, start_double
from laboratory.programs.services import Harness
from laboratory.wait import wait_until
from tests.fakes.clock import end

K = TypeVar("K")
V = TypeVar("V")

WEB = WorkloadKey(NodeName("node1"), "shop", "web")


@asynccontextmanager
async def subscribed(stage: Harness, table: Table[K, V], shard: str = "node1") -> AsyncIterator[TableSubscriber[K, V]]:
    subscriber = TableSubscriber(stage.bus, table, (shard,))
    running = asyncio.create_task(subscriber.run())
    try:
        yield subscriber
    finally:
        await end(running)


async def wait_labels(table: TableSubscriber[WorkloadKey, Workload], **labels: str) -> None:
    await wait_until(lambda: WEB in table.rows("node1") and dict(table.rows("node1")[WEB].labels) == labels)


async def leader(stage: Harness) -> str:
    record = await stage.kvstore.get(Keys(stage.cluster).leader("kubernetes"))
    return record.value.decode() if record else ""


async def wait_for_obstacle(stage: Harness, text: str) -> None:
    async def is_reported() -> bool:
        status = await stage.bus.call(REPLICA_STATUS.of("kubernetes"), Empty())
        return any(each.startswith("no new pod starts") and text in each for each in status.warnings)

    await wait_until(is_reported)


async def test_agent_receives_updates_of_its_own_node_and_pods(stage: Harness, api: FakeApiServer) -> None:
    api.apply(namespace("shop", team="a"), pod("shop/web", app="web"), pod("shop/far", "node2"))
    api.apply(node("node1", "10.0.1.0/24", zone="a"), node("node2"))
    async with (
        stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig)),
        subscribed(stage, WORKLOADS) as workloads,
        subscribed(stage, MACHINES) as machines,
    ):
        await wait_labels(workloads, app="web")
        uid = api.get("Pod", "shop/web")["metadata"]["uid"]
        assert workloads.rows("node1") == {
            WEB: Workload(uid, (("app", "web"),), (("team", "a"),), owner="Pod/web", probe_ports=())
        }
        await wait_until(
            lambda: machines.rows("node1") == {"node1": Machine((("zone", "a"),), ("10.0.1.0/24",), "node1")}
        )
        api.apply(namespace("shop", team="b"), node("node1", "10.0.1.0/24"))
        await wait_until(lambda: workloads.rows("node1")[WEB].namespace_labels == (("team", "b"),))
        await wait_until(lambda: not machines.rows("node1")[NodeName("node1")].labels)
        api.delete("Pod", "shop/web")
        await wait_until(lambda: not workloads.rows("node1"))


async def test_kubernetes_watcher_failover_needs_no_relist(stage: Harness, api: FakeApiServer) -> None:
    """A deposed leader that resumes cannot overwrite the tables of its successor."""
    api.apply(namespace("shop"), pod("shop/web", v="1"))
    async with AsyncExitStack() as stack:
        workloads = await stack.enter_async_context(subscribed(stage, WORKLOADS))
        first = await stack.enter_async_context(stage.service("kubernetes", "a", api_kubeconfig=str(api.kubeconfig)))
        await wait_labels(workloads, v="1")
        await stack.enter_async_context(stage.inside("kubernetes", "b", api_kubeconfig=str(api.kubeconfig)))
        await wait_until(lambda: sum(call[:2] == ("watch", "pods") for call in api.calls) >= 2)
        first.process.send_signal(signal.SIGSTOP)
        try:
            for version in "23":
                api.apply(pod("shop/web", v=version))
                await wait_labels(workloads, v=version)
        finally:
            first.process.send_signal(signal.SIGCONT)
        api.apply(pod("shop/web", v="4"))
        await wait_labels(workloads, v="4")
        assert sum(call[:2] == ("list", "pods") and call.query["limit"] != "1" for call in api.calls) == 2


async def test_leader_without_apiserver_access_resigns_only_if_another_replica_has_access(
    stage: Harness, api: FakeApiServer
) -> None:
    api.apply(namespace("shop"), pod("shop/web", v="1"))
    async with stage.inside("kubernetes", "a", api_kubeconfig=str(api.kubeconfig)):
        async with subscribed(stage, WORKLOADS) as workloads:
            await wait_labels(workloads, v="1")
        await api.stop()
        async with subscribed(stage, WORKLOADS) as restarted, start_double(stage.directory / "other") as other:
            await wait_labels(restarted, v="1")
            other.apply(namespace("shop"), pod("shop/web", v="2"))
            async with stage.inside("kubernetes", "b", api_kubeconfig=str(other.kubeconfig)):
                await wait_labels(restarted, v="2")
                assert await leader(stage) == "b"


async def test_new_pods_wait_until_existing_policies_are_imported(stage: Harness, api: FakeApiServer) -> None:
    isolation = {"metadata": {"namespace": "shop", "name": "closed"}, "spec": {"podSelector": {}}}
    api.apply({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", **isolation})
    api.apply(namespace("shop"), pod("shop/web"))
    async with (
        stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig)),
        subscribed(stage, WORKLOADS) as workloads,
    ):
        await wait_until(lambda: leader(stage))
        await asyncio.sleep(1.5)
        assert not workloads.complete
        await wait_for_obstacle(stage, "NetworkPolicy/shop/closed is not stored yet")
        async with stage.inside("policy"):
            await wait_labels(workloads)
            assert await stage.kvstore.get(Keys(stage.cluster).policy("NetworkPolicy/shop/closed"))


async def test_new_pods_wait_for_a_forbidden_policy_kind_but_not_for_one_without_a_crd(
    stage: Harness, api: FakeApiServer
) -> None:
    api.apply(namespace("shop"), pod("shop/web"))
    api.refuse("list", "networkpolicies", 403, times=1 << 30)
    api.refuse("list", "ciliumnetworkpolicies", 404, times=1 << 30)
    api.refuse("create", "customresourcedefinitions", 500, times=1 << 30)  # a webhook without a pod
    async with (
        stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig)),
        subscribed(stage, WORKLOADS) as workloads,
    ):
        await wait_until(lambda: leader(stage))
        await wait_for_obstacle(stage, "failed to list networkpolicies")
        assert not workloads.complete
        del api.faults[0]
        await wait_labels(workloads)
        assert not (await stage.bus.call(REPLICA_STATUS.of("kubernetes"), Empty())).warnings
