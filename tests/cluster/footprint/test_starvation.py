"""A control plane that shares one core with a busy loop, and is stopped for most of the time."""

import asyncio
import os
import subprocess
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from laboratory.policies import Policies
from laboratory.pool import Configuration
from laboratory.traffic.attempts import reaches_tcp
from laboratory.traffic.echo_servers import serve_tcp
from laboratory.wait import wait_until
from tests.cluster.convergence import converge

pytestmark = [pytest.mark.cluster, pytest.mark.chaos]

CLUSTER_CONFIGS = {"single": Configuration(nodes=2), "replicated": Configuration(nodes=2, replicas=2)}
POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web, namespace: shop}
spec:
  endpointSelector: {matchLabels: {app: web}}
  ingress: [{fromEndpoints: [{matchLabels: {app: client}}]}]
"""


@contextmanager
def beside_a_busy_loop(pids: Sequence[int]) -> Iterator[None]:
    def pin(cores: set[int], *pids: int) -> None:
        for thread in (thread for pid in pids for thread in Path(f"/proc/{pid}/task").iterdir()):
            with suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread.name), cores)

    cores = os.sched_getaffinity(0)
    with subprocess.Popen(("sh", "-c", "while :; do :; done")) as busy:
        try:
            pin({min(cores)}, busy.pid, *pids)
            yield
        finally:
            busy.kill()
            pin(cores, *pids)


@contextmanager
def throttled(cluster: LocalCluster, names: Sequence[str], stop_seconds: float, run_seconds: float) -> Iterator[None]:
    """Stop and continue processes in turns, as a cgroup's CPU limit does."""
    done = threading.Event()

    def throttle() -> None:
        while not done.is_set():
            for act, seconds in ((cluster.freeze, stop_seconds), (cluster.thaw, run_seconds)):
                for name in names:
                    act(name)
                done.wait(seconds)

    thread = threading.Thread(target=throttle)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


def count_elections(cluster: LocalCluster) -> int:
    return sum(cluster.layout.log(name).read_text().count(" is now the leader ") for name in cluster.state.processes)


@pytest.mark.parametrize(
    ("kinds", "stop_seconds", "run_seconds"),
    [(("service/",), 3.0, 0.7), (("service/", "etcd", "nats"), 0.8, 0.2)],
    ids=["paused", "throttled"],
)
async def test_cpu_starved_control_plane_keeps_working_without_leader_change(
    cluster: LocalCluster, policies: Policies, kinds: tuple[str, ...], stop_seconds: float, run_seconds: float
) -> None:
    names = [name for name in cluster.state.processes if name.startswith(kinds)]
    with (
        beside_a_busy_loop([cluster.process(name).pid for name in names]),
        throttled(cluster, names, stop_seconds, run_seconds),
    ):
        await asyncio.sleep(3 * (stop_seconds + run_seconds))  # replicas notice that they are starved
        elections = count_elections(cluster)
        await asyncio.to_thread(policies.apply, POLICY)
        web, client, stranger = [
            await asyncio.to_thread(cluster.pod, node, "shop", app, {"app": app, "case": str(len(kinds))})
            for node, app in (("node1", "web"), ("node2", "client"), ("node2", "stranger"))
        ]
        async with await serve_tcp(web, 80):
            await wait_until(lambda: reaches_tcp(client, web.ipv4, 80))
            assert not await reaches_tcp(stranger, web.ipv4, 80)
        await asyncio.sleep(2 * (stop_seconds + run_seconds))
        standbys = sum(name.endswith("-2") for name in names)  # each pair may still lose its short lease
        assert 0 < count_elections(cluster) <= elections + standbys
    await wait_until(lambda: not any(cluster.problems().values()))
    await converge(cluster)
