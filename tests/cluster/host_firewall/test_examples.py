"""The host policies of Cilium's documentation, unchanged, on real traffic."""

import socket
from contextlib import closing, suppress

import pytest

from cilia.contracts.host_policy import HostState
from cilia.runtime.net.readiness import readable
from laboratory.corpus import HOW_TO_GET, find_corpus
from laboratory.traffic.echo_servers import echoing
from tests.cluster.host_firewall.scene import CLOSED, at, expect
from tools.tree import ROOT

CORPUS = find_corpus(ROOT)
pytestmark = [pytest.mark.cluster, pytest.mark.skipif(not CORPUS, reason=f"needs the corpus: {HOW_TO_GET}")]
VRRP, EXPERIMENTAL = 112, 253


def apply_example(scene, name):
    text = (CORPUS / f"cilium-policies/host/{name}.yaml").read_text()
    scene.apply(text)


def delivers(client, server, protocol):
    sender, receiver = (each.open_socket(socket.SOCK_RAW, protocol, to=server.ipv4) for each in (client, server))
    with closing(sender), closing(receiver):
        with suppress(OSError):
            sender.sendto(bytes(20), (server.ipv4, 0))
        return bool(readable([receiver], 0.5))


async def test_examples_for_ingress_workers_restrict_only_the_labelled_node(scene):
    node, peer, world, pod = scene.node, scene.peer, scene.world, scene.pod("node1", "a")
    scene.cluster.restart("agent/node2", settings={"labels": "type=ingress-worker,node-access=ssh"})
    async with echoing([node, peer, world], tcp=(22, 443, 6443, CLOSED)):
        apply_example(scene, "lock-down-ingress")
        await scene.wait_for(HostState.CONFIRMED, "node2")
        await expect(
            [(world, node, 22), (pod, node, 6443), (peer, node, CLOSED), (node, world, CLOSED), (world, peer, CLOSED)],
            [(world, node, CLOSED), (pod, node, CLOSED), (world, node, 0, "icmp")],
        )
        apply_example(scene, "demo-host-policy")
        await expect(
            [(pod, node, CLOSED), (world, at(node.ipv4), 0, "icmp")],
            [(world, node, CLOSED), (world, at("", node.ipv6), 0, "icmp")],
        )
        apply_example(scene, "allow-extended-protocols")
        await expect([(node, world, 443), (world, node, 22)], [(node, world, CLOSED), (node, peer, CLOSED)])
    assert [delivers(node, world, each) for each in (VRRP, EXPERIMENTAL)] == [True, False]


@pytest.mark.parametrize(
    ("name", "app", "port", "outbound"),
    [
        ("lock-down-gke", "metrics-server", 10255, (443,)),
        ("lock-down-dev-vms-remote-node", "kube-dns", 6443, (123, "udp")),
    ],
)
async def test_lock_down_example_allows_only_its_pods_and_ports(scene, name, app, port, outbound):
    node, peer, world, other = scene.node, scene.peer, scene.world, scene.pod("node1", "a")
    system = scene.cluster.pod("node1", "kube-system", app, {"k8s-app": app})
    echo = scene.cluster.pod("node3", "shop", "echo", {"name": "echo-b"})
    scene.cluster.restart("agent/node2", settings={"labels": "type=worker"})
    apply_example(scene, name)
    await scene.wait_for(HostState.CONFIRMED, "node2")
    async with echoing([node, world, echo, other], tcp=(22, 443, 8080, port), udp=[123]):
        await expect(
            [(world, node, 22), (system, node, port), (peer, node, 8080), (node, echo, 8080), (node, world, *outbound)],
            [(world, node, port), (other, node, port), (other, node, 22), (node, other, 8080), (node, world, 22)],
        )
