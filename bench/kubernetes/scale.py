"""Measures the kubernetes component's throughput, memory and API requests in a large cluster.

It uses the fake API server in this process, because loading the pods into a real one takes too
long.
"""

import asyncio
import sys
import time
from collections.abc import AsyncGenerator, Awaitable, Iterator
from contextlib import AsyncExitStack, aclosing
from typing import Final

from bench.kubernetes.population import PODS_OF_NODE, REPLICAS, pods, policies
from bench.report import Figure, summarize
from bench.stage import open_stage
from cilia.cli.localcluster.procfs import resident_bytes
from cilia.contracts.keys import Keys
from cilia.contracts.workloads import WORKLOADS
from cilia.table.subscriber import TableSubscriber
from laboratory.kubernetes.agents import agent
from laboratory.kubernetes.fake_api.objects import node
from laboratory.kubernetes.fake_api.server import FakeApiServer, start_double
from laboratory.programs.services import Harness
from laboratory.wait import wait_until
from services.kubernetes.nodes.marks import TAINT

PATIENCE_SECONDS: Final = 200.0
SETTLE_SECONDS: Final = 5.0
JOINING: Final = 20


def measure_scale(count: int, idle_seconds: float) -> Iterator[Figure]:
    """Measure with ``count`` pods, one policy per 10 pods, and one node per 20 pods."""
    with asyncio.Runner() as runner:
        figures = _measure(count, idle_seconds)

        async def following() -> Figure | None:
            return await anext(figures, None)

        try:
            while figure := runner.run(following()):
                yield figure
        finally:
            runner.run(figures.aclose())


async def _measure(count: int, idle_seconds: float) -> AsyncGenerator[Figure, None]:
    async with AsyncExitStack() as stack:
        stage = await stack.enter_async_context(open_stage())
        api = await stack.enter_async_context(start_double(stage.directory))
        for name in ("ipam", "identity", "policy", "loadbalancer"):
            await stack.enter_async_context(stage.service(name, log_level="error"))
        print(f"{count:,} pods", file=sys.stderr)
        api.apply(node("node0"), *pods(count))
        watcher = await stack.enter_async_context(
            stage.service("kubernetes", api_kubeconfig=str(api.kubeconfig), log_level="error")
        )
        await wait_until(lambda: any(call.plural == "pods" for call in api.calls))
        yield summarize("kubernetes.pods_listed.per_s", "pods/s", [count / await _seconds(_published(stage))])
        print(f"{count // REPLICAS:,} policies", file=sys.stderr)
        api.apply(*policies(count // REPLICAS))
        seconds = await _seconds(_stored(stage, count // REPLICAS))
        yield summarize("kubernetes.policies_stored.per_s", "policies/s", [count // REPLICAS / seconds])
        yield summarize("kubernetes.watches.1_node", "watches", [api.watching])
        api.apply(*(node(f"node{number}") for number in range(count // PODS_OF_NODE)))
        print(f"{count // PODS_OF_NODE:,} nodes", file=sys.stderr)
        await asyncio.sleep(SETTLE_SECONDS)
        yield summarize("kubernetes.watches", "watches", [api.watching])
        yield summarize(f"kubernetes.rss_{count // 1000}k_pods.mb", "MB", [resident_bytes(watcher.process.pid) / 1e6])
        yield summarize("kubernetes.requests_per_node", "requests", [await _join(stage, api)])
        if idle_seconds:
            calls = len(api.calls)
            await asyncio.sleep(idle_seconds)
            yield summarize("kubernetes.idle_requests.per_s", "requests/s", [(len(api.calls) - calls) / idle_seconds])


async def _join(stage: Harness, api: FakeApiServer) -> float:
    """Return the number of API requests per joining node, until its taint is removed."""
    names = [f"new{number}" for number in range(JOINING)]
    api.apply(*(node(name) | {"spec": {"taints": [{"key": TAINT, "effect": "NoSchedule"}]}} for name in names))
    async with AsyncExitStack() as stack:
        for number, name in enumerate(names, 1):
            await stack.enter_async_context(agent(stage.bus, name, number))
        await wait_until(lambda: not any(api.get("Node", name)["spec"]["taints"] for name in names))
    return sum(call.key in names for call in api.calls) / JOINING


async def _seconds(work: Awaitable[None]) -> float:
    began = time.perf_counter()
    async with asyncio.timeout(PATIENCE_SECONDS):
        await work
    return time.perf_counter() - began


async def _published(stage: Harness) -> None:
    """Wait until one node's pods are published, which happens after all pods have been listed."""
    table = TableSubscriber(stage.bus, WORKLOADS, ("node0",))
    running = asyncio.create_task(table.run())
    try:
        await table.wait_until(lambda: len(table.rows("node0")) == PODS_OF_NODE)
    finally:
        running.cancel()
        await asyncio.wait([running])


async def _stored(stage: Harness, count: int) -> None:
    """Wait until so many policies are in etcd."""
    async with aclosing(stage.kvstore.watch(Keys(stage.cluster).policies, 1)) as batches:
        async for batch in batches:
            if (count := count - len(batch.events)) <= 0:
                return
