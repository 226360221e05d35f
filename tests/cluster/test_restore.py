"""Tests restoring etcd under traffic: user configuration returns to the backup's state, running
pods stay, and no packet is wrongly dropped or allowed.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.runtime.errors import Refused
from laboratory.faults.etcd_backups import copy_data, put_data_back, restore_snapshot, save_snapshot
from laboratory.policies import Policies
from laboratory.pool import Configuration
from laboratory.traffic.attempts import reaches_tcp
from laboratory.traffic.streams import steady_connections
from laboratory.wait import wait_until, wait_while
from tests.cluster.convergence import converge
from tests.cluster.test_faults import OTHER, PORT, Watched, assert_nothing_lost, watched_traffic

pytestmark = [pytest.mark.cluster, pytest.mark.chaos, pytest.mark.timeout(600)]
ALTERS_CLUSTER = True
SERVICES = ("ipam", "identity", "policy", "recorder", "operator", "loadbalancer")

Act = Callable[[LocalCluster, Path], None]
WAYS = pytest.mark.parametrize(
    ("back_up", "restore"), [(save_snapshot, restore_snapshot), (copy_data, put_data_back)], ids=["snapshot", "data"]
)


CLUSTER_CONFIG = Configuration(nodes=2, replicas=2, external_host=True)


@asynccontextmanager
async def with_a_new_client(cluster: LocalCluster, watched: Watched) -> AsyncIterator[None]:
    """Have a pod that no backup knows of connect to the server all the while."""
    web = next(pod for pod in cluster.pods if pod.name == "shop/web")
    late = await asyncio.to_thread(cluster.pod, "node2", "shop", "late", {"app": "client", "tier": "late"})
    async with steady_connections(late, web.ipv4, PORT, per_second=25) as tally:
        watched.allowed["late new"] = tally
        yield


async def try_connecting(cluster: LocalCluster, node: str) -> bool:
    """Connect a pod, as runtimes do: again, if the node is about to register anew."""
    try:
        await asyncio.to_thread(cluster.pod, node, "shop", f"after-{node}", {"app": "client"})
    except Refused:
        return False
    return True


async def policies_listed(policies: Policies) -> str:
    return (await asyncio.to_thread(policies.cilia, "policy", "list", "-o", "json")).stdout


async def is_listed(policies: Policies, name: str) -> bool:
    return f'"{name}' in await policies_listed(policies)


@WAYS
async def test_etcd_restore_keeps_running_pods_connected(
    cluster: LocalCluster, policies: Policies, tmp_path: Path, back_up: Act, restore: Act
) -> None:
    async with watched_traffic(cluster, policies) as watched:
        await asyncio.to_thread(policies.apply, OTHER % (1, 8001))
        await asyncio.to_thread(back_up, cluster, tmp_path / "backup")
        await asyncio.to_thread(policies.apply, OTHER % (2, 8002))
        async with with_a_new_client(cluster, watched):
            await wait_until(watched.is_telling)
            await asyncio.to_thread(restore, cluster, tmp_path / "backup")
            status = await asyncio.to_thread(policies.cilia, "status", "--wait", "--timeout", "2m")
            assert status.returncode == 0, status.stdout
            assert not await is_listed(policies, "other-2")
            assert await is_listed(policies, "other-1")
            await asyncio.to_thread(policies.apply, OTHER % (3, 8003))
            for node in ("node1", "node2"):
                await wait_until(lambda: try_connecting(cluster, node))  # noqa: B023 - awaited here
            await converge(cluster)
    assert_nothing_lost(watched)


async def test_offline_etcd_restore_is_detected_from_agent_state(
    cluster: LocalCluster, policies: Policies, tmp_path: Path
) -> None:
    web = cluster.pod("node1", "shop", "web", {"app": "web"})
    save_snapshot(cluster, tmp_path / "backup")
    late = cluster.pod("node2", "shop", "late", {"app": "client"})
    for number in range(30):
        policies.apply(OTHER % (number, 8000 + number))
    names = [f"service/{service}-{replica}" for service in SERVICES for replica in (1, 2)]
    for name in names:
        cluster.kill(name)
    restore_snapshot(cluster, tmp_path / "backup")
    for name in names:
        cluster.start(name, wait=False)
    await wait_until(lambda: not any(cluster.problems().values()))
    await wait_while(lambda: is_listed(policies, "other-"))
    await converge(cluster)
    assert not await reaches_tcp(late, web.ipv4, PORT + 1)
