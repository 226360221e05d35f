"""Tests the host firewall through restarts, drift, and each way of turning it off."""

import asyncio
import shutil
import socket
from collections.abc import AsyncIterator

import pytest

from cilia.abi import maps
from cilia.contracts.host_policy import HostFirewall, HostState, InspectHost
from cilia.kernel.datapath.maps import Map
from laboratory.cluster import LocalCluster
from laboratory.command_line import run_program
from laboratory.policies import Policies
from laboratory.traffic.attempts import reaches_tcp
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import wait_until
from services.agent.base.datapath.loader.attachments import HOST_LINK, drop_all_links, drop_link
from services.agent.base.datapath.loader.host_hooks import OFF_FILE
from tests.cluster.host_firewall import PROBATION_SECONDS

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

ALTERS_CLUSTER = True
SSH, CLOSED = 22, 7001
AGENT = "agent/node1"
POLICY = """
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: hosts}
spec:
  nodeSelector: {}
  ingress:
    - {fromCIDR: [198.51.100.0/24, "2001:db8:100::/64"], toPorts: [{ports: [{port: "22", protocol: TCP}]}]}
  egressDeny: [{toEntities: [all]}]
"""


class Node:
    """The first node, under POLICY, as the external host sees it."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster, self.host, self.client = cluster, cluster.host("node1"), cluster.external_host()
        self.pins, self.state = cluster.layout.pins / "node1", cluster.layout.node_state("node1")

    def inspect(self) -> HostFirewall:
        return self.cluster.agent_call("node1", "host-firewall", InspectHost(with_connections=True), HostFirewall)

    async def wait_state(self, state: HostState) -> None:
        await wait_until(lambda: (report := self.inspect().report) and report.state is state)

    async def open_ports(self) -> set[int]:
        flows = [(address, port) for address in self.host.addresses for port in (SSH, CLOSED)]
        reached = await asyncio.gather(*(reaches_tcp(self.client, *flow, seconds=0.8) for flow in flows))
        return {port for (_, port), is_open in zip(flows, reached, strict=True) if is_open}

    async def is_filtered(self) -> bool:
        return await self.open_ports() == {SSH}

    def leftovers(self) -> list[str]:
        return [pin.name for pattern in (f"{HOST_LINK}*", "cilia_host_inbound") for pin in self.pins.glob(pattern)]


@pytest.fixture
async def node(cluster: LocalCluster) -> AsyncIterator[Node]:
    made = Node(cluster)
    Policies(cluster).cilia("policy", "apply", "--force", "--wait", "-f", "-", text=POLICY).check_returncode()
    async with echoing([made.host], tcp=(SSH, CLOSED)):
        assert await made.is_filtered()
        yield made


async def test_restart_with_resized_maps_and_no_policy_component_changes_no_verdict(node: Node) -> None:
    node.cluster.kill("service/policy-1")
    node.cluster.kill(AGENT)
    try:
        node.cluster.start(AGENT, wait=False, settings={"maps-policy": "50000"})
        while True:
            assert await node.is_filtered()
            with socket.socket(socket.AF_UNIX) as probe:
                if not probe.connect_ex(str(node.cluster.layout.agent_socket("node1"))):
                    break
        await node.wait_state(HostState.CONFIRMED)
        assert await node.is_filtered()
    finally:
        node.cluster.start("service/policy-1")
    Policies(node.cluster).delete("hosts")
    assert await node.open_ports() == {SSH, CLOSED}
    assert not node.leftovers()


async def test_deleted_links_and_state_are_restored(node: Node) -> None:
    node.cluster.restart(AGENT, settings={"drift-seconds": "2"})
    for pin in list(node.pins.glob(f"{HOST_LINK}*")):
        drop_link(pin)
    with Map.open_pinned(node.pins, maps.HOST_STATE) as state:
        state.delete(0)
    await wait_until(node.is_filtered)


async def test_version_that_cuts_ssh_ends_without_the_agent_and_stays_off_after_a_boot(node: Node) -> None:
    with node.client.open_socket(socket.SOCK_STREAM, to=node.host.ipv4) as session:
        await asyncio.get_running_loop().sock_connect(session, (node.host.ipv4, SSH))
        assert any(each.local_port == SSH and not each.egress for each in node.inspect().connections)
        cutting = POLICY.replace('"22"', '"23"')
        Policies(node.cluster).cilia("policy", "apply", "--force", "-f", "-", text=cutting).check_returncode()
        await node.wait_state(HostState.PROBATION)
        node.cluster.kill(AGENT)
    try:
        assert not await node.open_ports()
        await wait_until(node.is_filtered, seconds=PROBATION_SECONDS + 10)
        drop_all_links(node.pins)
        shutil.rmtree(node.pins)
    finally:
        node.cluster.start(AGENT)
    await node.wait_state(HostState.ROLLED_BACK)
    assert f"cuts the SSH session from {node.client.ipv4}" in str(node.inspect().report)
    assert await node.is_filtered()


async def test_console_opens_the_node_without_the_agent_until_the_file_is_deleted(node: Node) -> None:
    node.cluster.kill(AGENT)
    try:
        flags = "--state-directory", str(node.state), "--pin-directory", str(node.pins)
        run_program("services.agent.programs.host_firewall_off", *flags).check_returncode()
        assert await node.open_ports() == {SSH, CLOSED}
    finally:
        node.cluster.start(AGENT)
    await node.wait_state(HostState.SUSPENDED)
    assert not node.leftovers()
    (node.state / OFF_FILE).unlink()
    await node.wait_state(HostState.CONFIRMED)
    assert await node.is_filtered()


async def test_agent_without_the_setting_removes_the_firewall(node: Node) -> None:
    node.cluster.restart(AGENT, settings={"host-firewall": "false"})
    try:
        assert await node.open_ports() == {SSH, CLOSED}
        assert not node.leftovers()
        assert not node.inspect().is_enabled
        await wait_until(lambda: not list(node.state.glob("host-firewall*")))
    finally:
        node.cluster.restart(AGENT)
    await node.wait_state(HostState.CONFIRMED)
