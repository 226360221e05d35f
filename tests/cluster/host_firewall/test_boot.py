"""cilia-host-firewall.service closes a node before its network is up, and the agent takes over."""

import os
from contextlib import contextmanager
from unittest.mock import patch

import pytest

from cilia.cli.localcluster.external_host import add_default_routes
from laboratory.programs.systemd import boot
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import wait_while
from services.agent.base.config import Config
from services.agent.base.datapath.loader.host_hooks import OFF_FILE
from tests.cluster.encryption.nodes import reboot
from tests.cluster.host_firewall.scene import CLOSED, OPEN, cidrs, expect, host_policy, rule, run_in, wrong_verdicts
from tests.cluster.host_firewall.test_node_life import expect_during
from tests.cluster.test_systemd import settings_of

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
ALTERS_CLUSTER = True
UNIT, AGENT = "cilia-host-firewall.service", "agent/node2"
GUARDED = 2380
"""A port of etcd, which no rule can close for other nodes."""


@contextmanager
def without_addresses(scene):
    node, cluster = scene.node, scene.cluster
    lines = run_in(node, "ip", "-o", "address", "show", "eth0", "scope", "global").splitlines()
    run_in(node, "ip", "-6", "route", "flush", "default")
    run_in(node, "ip", "address", "flush", "eth0", "scope", "global")
    try:
        yield
    finally:
        for address in (line.split()[3] for line in lines):
            run_in(node, "ip", "address", "add", address, "dev", "eth0", *["nodad"] * (":" in address))
        add_default_routes(cluster.layout, cluster.state.nodes[1])


async def test_booted_node_enforces_its_policy_and_guards_before_its_agent_starts(scene, tmp_path):
    cluster, node, world = scene.cluster, scene.node, scene.world
    egress = [rule(OPEN), {"toFQDNs": [{"matchName": "a.test"}]}]
    scene.apply(host_policy(ingress=[rule(OPEN, fromCIDR=cidrs(world))], egress=egress))
    settings, off = settings_of(cluster, AGENT, Config), cluster.layout.node_state("node2") / OFF_FILE
    with patch.object(cluster, "start"):
        reboot(cluster, "node2")
    allowed = [(world, node, OPEN), (world, node, OPEN, "udp"), (node, world, OPEN), (scene.peer, node, GUARDED)]
    denied = [(world, node, CLOSED), (world, node, CLOSED, "udp"), (world, node, 0, "icmp"), (world, node, GUARDED)]
    denied += (scene.peer, node, OPEN), (node, world, CLOSED)
    async with echoing([node, world], tcp=(OPEN, CLOSED, GUARDED), udp=(OPEN, CLOSED)):
        with boot(f"cilia-{os.getpid()}", node.network, tmp_path / "systemd.log") as machine:
            assert UNIT in machine.systemctl("show", "--property=Wants", "cilia-agent")
            assert "network-pre.target" in machine.systemctl("show", "--property=Before", UNIT)
            try:
                machine.write(
                    "/etc/cilia/agent.toml", settings.replace("host_firewall = true", "host_firewall = false")
                )
                machine.systemctl("start", UNIT)
                machine.write("/etc/cilia/agent.toml", settings)
                off.touch()
                machine.systemctl("restart", UNIT)
                await expect(allowed + denied)
                off.unlink()
                with without_addresses(scene):
                    machine.systemctl("restart", UNIT)
            finally:
                print(machine.output())
        await wait_while(lambda: wrong_verdicts(allowed))
        await expect(allowed, denied)
        await expect_during(lambda: cluster.start(AGENT), allowed, denied)
        await scene.wait_for()
        await expect(allowed, denied)
    a, b = scene.pod("node1", "a"), scene.pod("node2", "b")
    async with echoing([b], tcp=[CLOSED]):
        await expect([(a, b, CLOSED)])
