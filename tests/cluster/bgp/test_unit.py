"""Tests the BGP speaker's unit under a real systemd."""

import os

import pytest

from cilia.cli.localcluster import processes
from cilia.cli.localcluster.layout import netns_path
from cilia.kernel.bird.speaker import DEFAULT_DIRECTORY
from cilia.runtime.net.netns import inside
from laboratory.programs.systemd import boot
from laboratory.wait import block_until
from services.agent.features.bgp.speaker import remove_bgp
from tests.cluster.bgp.network import NODES

pytestmark = pytest.mark.cluster


def test_bgp_speaker_systemd_restart_keeps_routes_until_teardown(network, tmp_path):
    fabric, layout = network.fabric, network.cluster.layout
    network.connect(gracefulRestart={"enabled": True})
    addresses = network.site.expose().balancer_ips
    network.wait_for(addresses)
    processes.terminate([fabric.speakers["node1"]])
    network.wait_for(addresses, NODES[1:])
    with boot(f"cilia-{os.getpid()}", layout.namespace("node1"), tmp_path / "systemd.log") as machine:
        machine.run(
            "mount", "--mkdir", "--bind", str(fabric.directory("node1")), str(DEFAULT_DIRECTORY)
        ).check_returncode()
        machine.systemctl("start", "cilia-bgp")
        network.wait_for(addresses)
        with network.router.recording() as changes:
            opened = network.sessions_opened()
            machine.systemctl("restart", "cilia-bgp")
            block_until(lambda: network.sessions_opened() > opened)
        assert [line for line in changes if line.count("nexthop") < 3] == []

        network.cluster.kill("agent/node1")
        with inside(netns_path(layout.namespace("node1"))):
            remove_bgp(str(layout.node_state("node1")))
        network.wait_for(addresses, NODES[1:])
    network.cluster.start("agent/node1")
