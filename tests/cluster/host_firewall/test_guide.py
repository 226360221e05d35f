"""Follows docs/guides/host-firewall.md from an open node to its generated firewall."""

import asyncio
import json
import re
import shlex
import time
from dataclasses import replace
from ipaddress import ip_network
from pathlib import Path

import pytest

from cilia.contracts.host_policy import HostState
from cilia.contracts.times import format_rfc3339
from laboratory.command_line import cilia
from laboratory.dns.servers import dnsmasq
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import wait_while
from tests.cluster import host_firewall
from tests.cluster.host_firewall.scene import CLOSED, OPEN, Connection, at, expect, run_in

pytestmark = pytest.mark.cluster
CLUSTER_CONFIG = replace(host_firewall.CLUSTER_CONFIG, sweep_seconds=60)
"""Differs from the package's, so that the recorder has no flows of other tests."""
GUIDE = (Path(__file__).parents[3] / "docs/guides/host-firewall.md").read_text()
SSH, HTTPS, NAME = 22, 443, "deb.example.test"


class Reader:
    """Runs the guide's blocks of commands. The external host is trusted only with IPv4."""

    def __init__(self, scene, directory):
        self.scene, self.directory = scene, directory
        self.began = format_rfc3339(time.time_ns())
        self.blocks = iter(re.findall(r"```sh\n(.*?)```", GUIDE, re.DOTALL))
        (directory / "record.yaml").write_text(re.findall(r"```yaml\n(.*?)```", GUIDE, re.DOTALL)[0])

    def run(self, line, code=0):
        trusted = ip_network(self.scene.world.ipv4).supernet(new_prefix=24)
        command, _, file = line.replace("192.0.2.0/24", str(trusted)).partition(" > ")
        if re.match("cilia (flows|policy generate|policy shadow)", command):  # other tests share the record
            command += f" --since {self.began}"
        done = cilia("--cluster", self.scene.cluster.layout.name, *shlex.split(command)[1:], directory=self.directory)
        print(line, done.stdout[-4000:], done.stderr, sep="\n")
        assert done.returncode == code
        if file:
            (self.directory / file).write_text(done.stdout)
        return done

    def next_block(self):
        return "".join(done.stdout + done.stderr for done in map(self.run, next(self.blocks).splitlines()))

    async def wait_recorded(self, *wanted):
        async def missing():
            await asyncio.sleep(1)
            table = self.run("cilia flows --label reserved:host").stdout
            return [each for each in wanted if not re.search(each, table)]

        await wait_while(missing)

    def check_explanations(self, flows, verdict):
        for client, server, port in flows:
            self.run(f"cilia policy explain {client.ipv4} {server.ipv4} {port} --expect {verdict}")


async def test_guide_turns_recorded_traffic_into_a_firewall_without_the_scanner(scene, tmp_path):
    node, other, world, reader = scene.nodes[0], scene.nodes[1], scene.world, Reader(scene, tmp_path)
    pod, listener = scene.pod("node2", "monitor"), node.listen(SSH)
    session = Connection(world, node.ipv4, listener)
    used = [(pod, node, OPEN), (other, node, CLOSED), (node, at(world.ipv4), OPEN)]
    unused = [(pod, node, CLOSED), (other, node, OPEN), (node, world, CLOSED), (world, node, OPEN)]
    async with echoing([node, world], tcp=(OPEN, CLOSED, HTTPS)):
        reader.next_block()
        with dnsmasq(world, tmp_path / "log", "--local-ttl=600", f"--address=/test/{world.ipv4}"):
            assert run_in(node, "dig", "+short", f"@{world.ipv4}", NAME).strip() == world.ipv4
        assert session.works()
        await expect([*used, (world, at(node.ipv6), OPEN)])
        await reader.wait_recorded(f"node1 +{SSH}/", "shop/monitor", "remote-node", NAME, f"{world.ipv6} +node1")

        assert f"  {OPEN}/TCP from {world.ipv6}" in reader.next_block()
        assert "toFQDNs" in (tmp_path / "firewall.yaml").read_text()
        assert "1 flow newly denied" in reader.next_block()
        assert f"{world.ipv6} -> node1" in reader.run("cilia policy promote host-node1", code=1).stderr

        reader.next_block()
        await scene.wait_for(HostState.PROBATION, "node1")
        assert Connection(world, node.ipv4, listener).works()
        assert re.search(r"node1 +Confirmed +\S*host-node1", reader.next_block())
        assert session.works()
        await expect([*used, (world, node, HTTPS)], unused)

        firewall = tmp_path / "firewall.yaml"
        firewall.write_text(re.sub(rf"(port: .){SSH}\b", r"\g<1>23", firewall.read_text()))
        refused = reader.run("cilia policy apply -f firewall.yaml", code=1).stderr
        assert f"{world.ipv4} -> node1 {SSH}/TCP (2 connections)" in refused

    reader.check_explanations(used, "allowed")
    reader.check_explanations(unused, "denied")
    assert reader.next_block().count("DENIED") == 2
    drops = f"cilia monitor --last 1 --drops --node node1 --to-port {OPEN}"
    assert "host-node1" in reader.run(drops).stdout
    flow = json.loads(reader.run(f"{drops} -o jsonpb").stdout.splitlines()[-1])["flow"]
    assert (flow["traffic_direction"], flow["destination"]["labels"]) == ("INGRESS", ["reserved:host"])
    assert [each["name"] for each in flow["ingress_denied_by"]] == ["host-node1"]
