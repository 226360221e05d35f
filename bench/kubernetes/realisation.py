"""Measures the time from a NetworkPolicy change in a real API server until three nodes enforce it.

The baseline is the same change, sent directly to the policy component.
"""

import asyncio
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, aclosing
from pathlib import Path
from statistics import quantiles
from typing import Final

import msgspec

from bench.kubernetes.population import policy
from bench.policy_nodes import PAUSE_SECONDS, own_cluster
from bench.report import Figure, summarize
from cilia.bus import Bus, BusConfig, connect_bus
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.contracts.ids import Revision
from cilia.contracts.keys import Keys
from cilia.contracts.policies import ApplyPolicies, PoliciesChanged
from cilia.contracts.realisation import Realised, WaitRealised
from cilia.runtime.net.netns import enter
from cilia.store.kvstore import EtcdConfig, connect_kvstore
from cilia.store.kvstore.watch import Batch
from laboratory.kubernetes.apiserver import start_apiserver
from laboratory.kubernetes.binaries import NoKubernetes, find_binaries
from laboratory.kubernetes.fake_api.objects import namespace
from laboratory.programs.services import start_service
from services.kubernetes.api.client import connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.api.resources import IMPORTED
from services.kubernetes.api.writer import Writer

SELECTED: Final = {"app": "server"}


def measure_realisation(changes: int) -> Iterator[Figure]:
    """Alternate between changes through the API server and direct ones, ``changes`` of each."""
    try:
        find_binaries()
    except NoKubernetes as reason:
        print(f"realisation is left out: {reason}", file=sys.stderr)
        return
    print(f"{changes} changes of a policy", file=sys.stderr)
    with own_cluster() as cluster, ThreadPoolExecutor(1) as thread, tempfile.TemporaryDirectory() as directory:
        for node in ("node1", "node2", "node3"):
            cluster.pod(node, "bench", f"client-{node}", {"app": "client"})
            cluster.pod(node, "bench", f"server-{node}", SELECTED)
        yield from thread.submit(_beside, cluster, Path(directory), changes).result()


def _beside(cluster: LocalCluster, directory: Path, changes: int) -> list[Figure]:
    """Move this thread to the control plane's network namespace for good, and measure there."""
    enter(netns_path(cluster.layout.hub))
    with start_apiserver(directory, audit=True) as server:
        server.apply(namespace("bench"))
        through, directly = asyncio.run(_measure(cluster, server.kubeconfig, changes))
        ours = (each for each in server.audit() if each.get("userAgent") == "cilia-kubernetes")
        about = [each for each in ours if each.get("objectRef", {}).get("namespace") == "bench"]
    tail = quantiles(through, n=100, method="inclusive")[98]
    return [
        summarize("kubernetes.policy_realised.ms", "ms", through),
        msgspec.structs.replace(summarize("kubernetes.policy_realised.p99_ms", "ms", through), value=tail),
        summarize("kubernetes.policy_realised.by_call.ms", "ms", directly),
        summarize(
            "kubernetes.policy_realised.ratio", "x by call", [a / b for a, b in zip(through, directly, strict=True)]
        ),
        summarize("kubernetes.requests_per_change", "requests", [(len(about) - changes - 1) / changes]),
    ]


async def _measure(cluster: LocalCluster, kubeconfig: Path, changes: int) -> tuple[list[float], list[float]]:
    name, nats, etcd_address = cluster.layout.name, cluster.state.nats, cluster.layout.etcd
    settings = {
        "CILIA_LOG_LEVEL": "error",
        "CILIA_CLUSTER": name,
        "CILIA_NATS_URLS": nats,
        "CILIA_ETCD_ENDPOINTS": etcd_address,
    }
    through, directly, keys = [], [], Keys(name)
    async with AsyncExitStack() as stack:
        bus = await stack.enter_async_context(connect_bus(BusConfig(urls=(nats,)), cluster=name, name="bench"))
        etcd = await stack.enter_async_context(connect_kvstore(EtcdConfig(endpoints=(etcd_address,))))
        api = Writer(await stack.enter_async_context(connect_api(ApiConfig(kubeconfig=str(kubeconfig)))), lambda: True)
        log = kubeconfig.with_name("kubernetes.log")
        await stack.enter_async_context(
            start_service("kubernetes", settings | {"CILIA_API_KUBECONFIG": str(kubeconfig)}, log)
        )
        known = await api.create(IMPORTED["NetworkPolicy"], policy("bench", "through", SELECTED, 1), "bench")
        stored = await stack.enter_async_context(aclosing(etcd.watch(keys.policy("NetworkPolicy/bench/through"), 1)))
        await _next_revision(stored)
        for port in range(10_000, 10_000 + changes):
            await asyncio.sleep(PAUSE_SECONDS)
            began = time.perf_counter()
            known = await api.patch(IMPORTED["NetworkPolicy"], known, policy("bench", "through", SELECTED, port))
            through.append(await _realised(bus, await _next_revision(stored), began))
            await asyncio.sleep(PAUSE_SECONDS)
            began = time.perf_counter()
            text = msgspec.json.encode(policy("bench", "directly", SELECTED, 10_000 + port)).decode()
            changed = await bus.request(bus.subjects.request("policy", "apply"), ApplyPolicies(text), PoliciesChanged)
            directly.append(await _realised(bus, changed.revision, began))
    return through, directly


async def _next_revision(watch: AsyncIterator[Batch]) -> Revision:
    """Wait for the next change of a key."""
    async with asyncio.timeout(60):
        while not (events := (await anext(watch)).events):
            pass
    return Revision(events[-1].record.mod_revision)


async def _realised(bus: Bus, revision: Revision, began: float) -> float:
    """Return the milliseconds until all nodes have acknowledged a revision."""
    answer = await bus.request(
        bus.subjects.request("policy", "wait"), WaitRealised(revision, 5.0), Realised, timeout=10
    )
    assert answer.complete, answer
    return (time.perf_counter() - began) * 1e3
