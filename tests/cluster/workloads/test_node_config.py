"""Tests overrides from CiliumNodeConfigs in real agents."""

import socket
from pathlib import Path

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.contracts.messages import Empty
from cilia.contracts.node_config import Override
from cilia.contracts.settings import Settings
from laboratory.pool import Configuration
from laboratory.traffic.attempts import reaches_tcp
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import wait_until
from tests.cluster.workloads.site import POD_CIDRS, Site

pytestmark = pytest.mark.cluster

IP_MTU = 14
ALTERS_CLUSTER = True
CLUSTER_CONFIG = Configuration(nodes=2)


async def test_node_takes_its_overrides_at_its_first_start_and_at_restarts(shared_cluster: LocalCluster) -> None:
    def tell(mtu: int) -> None:
        site.tell_node("node1", overrides=(Override("log.level", "debug", "a"), Override("mtu", str(mtu), "b")))

    def running_mtu() -> tuple[str, str]:
        settings = site.cluster.agent_call("node1", "settings-get", Empty(), Settings).settings
        return next((each.value, each.source) for each in settings if each.name == "mtu")

    def restart_warnings() -> list[str]:
        return [each for each in site.status("node1").warnings if "restart its agent" in each]

    site = Site(shared_cluster)
    tell(1400)
    async with site.publishing():
        for node in POD_CIDRS:
            await site.restart(node)
        assert (running_mtu(), restart_warnings()) == (("1400", "CiliumNodeConfig b"), [])
        client, web = await site.pod("node1", "client"), await site.pod("node2", "web")
        with client.open_socket(socket.SOCK_DGRAM) as opened:
            opened.connect((web.ipv4, 7000))
            assert opened.getsockopt(socket.IPPROTO_IP, IP_MTU) == 1350
        async with echoing([web], tcp=[7000]):
            assert await reaches_tcp(client, web.ipv4, 7000, seconds=10)
            tell(1390)
            assert "apply mtu = 1390" in (await wait_until(restart_warnings))[0]
            assert running_mtu()[0] == "1400"
            site.cluster.kill("agent/node1")
            tell(1380)  # the saved row is now outdated
            await site.restart("node1")
            assert (running_mtu()[0], restart_warnings()) == ("1380", [])
            assert await reaches_tcp(client, web.ipv4, 7000, seconds=10)
        await wait_until(lambda: "1380" in Path(site.cluster.layout.node_state("node1"), "machine.json").read_text())
    await site.restart("node1")
    assert running_mtu()[0] == "1380"
    await site.clear()
