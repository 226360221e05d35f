"""Which of a node's packets the host firewall judges, and which it leaves alone."""

import socket
from contextlib import closing

import pytest

from cilia.cli.localcluster.layout import netns_path
from cilia.cli.localcluster.namespaces import ip
from cilia.contracts.services import SERVICES
from cilia.runtime.net.netns import inside
from cilia.runtime.net.readiness import readable
from laboratory.balancing.manifests import service
from laboratory.dns.servers import dnsmasq
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import wait_while
from tests.cluster.host_firewall.scene import (
    CLOSED,
    DENY_ALL,
    DROP_SECONDS,
    ONLY_OPEN,
    OPEN,
    PASS_SECONDS,
    at,
    broken,
    cidrs,
    connect,
    expect,
    host_policy,
    listen,
    rule,
    run_in,
    wrong_verdicts,
)

pytestmark = pytest.mark.cluster
EXPERIMENTAL_ETHERTYPE = 0x88B6
HOST_PORT = 9090


def test_first_policy_keeps_older_connections_only_if_it_allows_them(scene):
    node, world, pod = scene.node, scene.world, scene.pod("node1", "a")

    def open_all(port):
        inbound = [node.listen(port)]
        outbound = connect(node, world, listen(world, port)) + connect(node, pod, listen(pod, port))
        return outbound + connect(world, node, inbound) + connect(pod, node, inbound)

    allowed, denied = open_all(OPEN), open_all(CLOSED)
    scene.apply(ONLY_OPEN)
    assert not broken(allowed)
    assert not [each for each in denied if each.works(DROP_SECONDS)]


def packet_socket(machine):
    with inside(netns_path(machine.network)):
        opened = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
        opened.bind(("eth0", EXPERIMENTAL_ETHERTYPE))
    return closing(opened)


async def test_default_deny_passes_neighbour_discovery_other_frames_and_pod_traffic(scene):
    a, b = scene.pod("node1", "a"), scene.pod("node2", "b")
    scene.apply(ONLY_OPEN)
    for node in scene.nodes:
        ip(f"-n {node.network}", ["neigh flush dev eth0"])
    ip(f"-n {scene.cluster.layout.hub}", ["neigh flush dev br0"])
    async with echoing([scene.node, scene.world, b], tcp=(OPEN, CLOSED)):
        await expect([(scene.peer, scene.node, OPEN), (scene.world, scene.node, OPEN)], [(b, scene.node, CLOSED)])
        await expect(
            [(a, b, CLOSED), (b, scene.world, CLOSED), (scene.node, b, CLOSED), (scene.node, scene.node, CLOSED)]
        )
    with packet_socket(scene.peer) as sender, packet_socket(scene.node) as receiver:
        sender.send(b"\xff" * 6 + sender.getsockname()[4] + EXPERIMENTAL_ETHERTYPE.to_bytes(2) + bytes(50))
        assert readable([receiver], PASS_SECONDS)


async def test_node_ports_and_host_ports_are_judged_only_with_the_option(scene):
    node, world, web, pod = scene.node, scene.world, scene.pod("node2", "web"), scene.pod("node1", "a")
    scene.services.apply(service(type="NodePort", ports=[{"port": OPEN, "hostPort": HOST_PORT}]))
    port = scene.services.read(SERVICES)["shop/web"].ports[0].node_port
    outside, from_pod = [(world, node, port), (world, node, HOST_PORT)], [(pod, node, HOST_PORT)]
    relayed = [(world, scene.peer, port)]
    scene.apply(DENY_ALL)
    async with echoing([web], tcp=[OPEN]):
        await expect(outside + from_pod + relayed)
        explained = scene.cilia("policy", "explain", world.ipv4, node.ipv4, str(port), "--expect", "allowed")
        scene.cluster.restart("agent/node2", settings={"host-firewall-frontends": "true"})
        await wait_while(lambda: wrong_verdicts(relayed, outside + from_pod), seconds=20)
        scene.cilia("policy", "explain", world.ipv4, node.ipv4, str(port), "--expect", "denied")
        scene.apply(host_policy(ingress=[rule(port, HOST_PORT, fromCIDR=cidrs(world))], egress=[{}]))
        await expect(outside, from_pod)
    assert "host_firewall_frontends" in explained


@pytest.mark.parametrize("is_bridged", [False, True], ids=["plain", "bridge"])
async def test_policy_covers_a_device_that_appears_later(scene, is_bridged):
    node, world, late = scene.node, scene.world, at("192.0.2.1", "2001:db8:7::1")
    scene.apply(ONLY_OPEN)
    commands = [f"link add late0 up type veth peer name late0 netns {world.network}"]
    commands += ["link add br-late type bridge", "link set late0 master br-late"] * is_bridged
    ip(f"-n {node.network}", commands)
    try:
        for machine, device, last in ((node, "br-late" if is_bridged else "late0", 1), (world, "late0", 2)):
            added = [f"addr add 192.0.2.{last}/24 dev {device}", f"addr add 2001:db8:7::{last}/64 dev {device} nodad"]
            ip(f"-n {machine.network}", [*added, f"link set {device} up"])
        ends = (world, late), (node, at("192.0.2.2", "2001:db8:7::2"))
        allowed, denied = ([(*each, port) for each in ends] for port in (OPEN, CLOSED))
        async with echoing([node, world], tcp=(OPEN, CLOSED)):
            await expect(allowed)
            await wait_while(lambda: wrong_verdicts(allowed, denied), seconds=10)
    finally:
        ip(f"-n {node.network}", ["link del late0", *["link del br-late"] * is_bridged])


@pytest.mark.parametrize("transport", ["notcp", "tcp"])
async def test_host_reaches_a_name_only_after_an_allowed_lookup(scene, tmp_path, transport):
    node, world, name = scene.node, scene.world, f"{transport}.example.test"

    def dig(query, kind):
        return run_in(node, "dig", "+short", f"+{transport}", f"@{world.ipv4}", query, kind).strip()

    lookups = rule(53, toCIDR=cidrs(world))
    lookups["toPorts"][0]["rules"] = {"dns": [{"matchPattern": "*.example.test"}]}
    with dnsmasq(world, tmp_path / "log", *(f"--address=/test/{each}" for each in world.addresses)):
        scene.apply(host_policy(egress=[lookups, rule(OPEN, toFQDNs=[{"matchName": name}])]))
        async with echoing([world], tcp=(OPEN, CLOSED)):
            assert (dig("other.test", "A"), dig("other.example.test", "A")) == ("", world.ipv4)
            await expect(denied=[(node, world, OPEN)])
            assert (dig(name, "A"), dig(name, "AAAA")) == world.addresses
            await expect([(node, world, OPEN)], [(node, world, CLOSED), (scene.peer, world, OPEN)])
