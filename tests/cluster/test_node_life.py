"""Tests that nodes reboot, leave and rejoin under a new name while other nodes carry traffic."""

import asyncio
import shutil
import subprocess

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.namespaces import delete_namespace
from cilia.cli.localcluster.pod import Pod
from cilia.runtime.net.netns import inside
from laboratory.policies import Policies
from laboratory.traffic.attempts import reaches_tcp
from laboratory.wait import wait_until, wait_while
from tests.cluster.agent.test_agent import devices
from tests.cluster.agent.test_node_life import date_back
from tests.cluster.convergence import converge
from tests.cluster.test_faults import PORT, assert_nothing_lost, watched_traffic

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
ALTERS_CLUSTER = True

NODE = "node3"
OURS = ("cilia_", "lxc")


def reboot(cluster: LocalCluster, *pods: Pod) -> None:
    """Take from the node what a boot takes: agent, pods, devices, pins."""
    cluster.kill(f"agent/{NODE}")
    for pod in pods:
        delete_namespace(pod.network)
        cluster.pods.remove(pod)
    with inside(netns_path(cluster.layout.namespace(NODE))):
        for device in filter(lambda name: name.startswith(OURS), devices()):
            subprocess.run(["ip", "link", "del", device], check=False, capture_output=True)  # its peer goes with it
    shutil.rmtree(cluster.layout.pins / NODE)
    date_back(cluster.layout.node_state(NODE))
    cluster.start(f"agent/{NODE}")


def leave(cluster: LocalCluster, name: str) -> None:
    """Take the node out of the cluster, as its owner would."""
    agent = cluster.process(f"agent/{NODE}")
    cluster.kill(f"agent/{NODE}")
    flags = agent.command[agent.command.index("services.agent") + 1 :]
    command = (*agent.command[:3], "services.agent.programs.teardown", *flags, "--node", name)
    done = subprocess.run(
        ["nsenter", f"--net={netns_path(agent.namespace)}", *command], capture_output=True, text=True, check=False
    )
    assert (done.returncode, "failed to unregister this node" in done.stderr) == (0, False), done.stderr


async def reaches_web(cluster: LocalCluster, client: Pod) -> bool:
    web = next(pod for pod in cluster.pods if pod.name == "shop/web")
    return all([await reaches_tcp(client, address, PORT) for address in web.addresses])


async def test_rebooted_node_removes_old_pods_and_connects_new_pods(cluster: LocalCluster, policies: Policies) -> None:
    async with watched_traffic(cluster, policies) as watched:
        former = cluster.pod(NODE, "shop", "former", {"app": "client"})
        assert await reaches_web(cluster, former)
        await asyncio.to_thread(reboot, cluster, former)
        await wait_while(lambda: "shop/former" in policies.cilia("endpoint", "list").stdout)
        await converge(cluster)
        again = cluster.pod(NODE, "shop", "former", {"app": "client"})
        await wait_until(lambda: reaches_web(cluster, again))
    assert_nothing_lost(watched)


async def test_node_rejoins_under_new_and_old_name_without_traffic_loss(
    cluster: LocalCluster, policies: Policies
) -> None:
    def nodes() -> str:
        return policies.cilia("node", "list").stdout

    async with watched_traffic(cluster, policies) as watched:
        for former, name in ((NODE, "renamed"), ("renamed", NODE)):
            await asyncio.to_thread(leave, cluster, former)
            await wait_while(lambda: former in nodes())  # noqa: B023 - awaited here
            await asyncio.to_thread(cluster.start, f"agent/{NODE}", settings={"node": name})
            await wait_until(lambda: name in nodes())  # noqa: B023 - awaited here
            client = cluster.pod(NODE, "shop", f"on-{name}", {"app": "client"})
            await wait_until(lambda: reaches_web(cluster, client))  # noqa: B023 - awaited here
            client.delete()
            cluster.pods.remove(client)
        await converge(cluster)
    assert_nothing_lost(watched)
