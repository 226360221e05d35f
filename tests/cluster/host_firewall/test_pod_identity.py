"""Pods keep their address and their identity towards other nodes."""

from contextlib import contextmanager

import pytest

from cilia.cli.localcluster.namespaces import ip
from cilia.contracts.services import SERVICES
from laboratory.balancing.manifests import PORT, TARGET_PORT, endpoint_slices, service
from laboratory.faults.firewalls import KUBE_PROXY, USUAL, set_firewall
from laboratory.pool import in_both_modes
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import wait_while
from tests.cluster.host_firewall import CLUSTER_CONFIG
from tests.cluster.host_firewall.scene import (
    CLOSED,
    OPEN,
    apps,
    at,
    broken,
    connect,
    expect,
    host_policy,
    listen,
    pod_policy,
    rule,
    wrong_verdicts,
)

pytestmark = pytest.mark.cluster
CLUSTER_CONFIGS = in_both_modes(CLUSTER_CONFIG)
PUBLISHED = 9090
BY_IDENTITY = host_policy(ingress=[rule(OPEN, fromEndpoints=apps("a")), rule(CLOSED, fromEntities=["remote-node"])])


@contextmanager
def publishing(node, server):
    """Forward a node's port PUBLISHED to a server with netfilter, as kube-proxy and Docker do."""
    match = f"meta l4proto {{ tcp, udp }} th dport {PUBLISHED}"
    rules = f"{match} dnat ip to {server.ipv4}:{OPEN}\n{match} dnat ip6 to [{server.ipv6}]:{OPEN}"
    chain = f"chain prerouting {{\ntype nat hook prerouting priority dstnat;\n{rules}\n}}"
    set_firewall(node.network, f"{KUBE_PROXY}table inet published {{\n{chain}\n}}\n")
    try:
        yield
    finally:
        set_firewall(node.network, USUAL)


def assert_unmasqueraded(connections, client):
    assert {each.source for each in connections} == set(client.addresses)
    assert not broken(connections)


async def test_host_policy_tells_pods_from_their_node_at_every_address(scene):
    a, b, local = scene.pod("node1", "a"), scene.pod("node1", "b"), scene.pod("node2", "b")
    second = at("172.31.200.2", "fd00:31::c8:2")
    gateway = at(local.endpoint.gateway, local.endpoint.gateway_ipv6)
    added = [f"{second.ipv4}/16 dev eth0", f"{second.ipv6}/64 dev eth0 nodad preferred_lft 0"]
    ip(f"-n {scene.node.network}", [f"addr add {each}" for each in added])
    try:
        scene.apply(BY_IDENTITY)
        async with echoing([scene.node], tcp=(OPEN, CLOSED), udp=(OPEN, CLOSED)):
            await wait_while(lambda: wrong_verdicts([(a, second, OPEN)]))
            for server in (scene.node, second, gateway):
                allowed = [(a, server, OPEN), (scene.peer, server, CLOSED)]
                denied = [(a, server, CLOSED), *((each, server, OPEN) for each in (b, local, scene.peer))]
                await expect(allowed, denied)
                await expect(*([(*flow, "udp") for flow in flows] for flows in (allowed, denied)))
    finally:
        ip(f"-n {scene.node.network}", [f"addr del {each}" for each in added])


async def test_pods_can_ping_a_node_only_if_its_policy_allows_them(scene):
    a, b, local = scene.pod("node1", "a"), scene.pod("node1", "b"), scene.pod("node2", "b")
    scene.apply(host_policy(ingress=[{"fromEndpoints": apps("a")}]))
    allowed, denied = ([(each, scene.node, 0, "icmp") for each in some] for some in ((a, scene.peer), (b, local)))
    await expect(allowed, denied)
    scene.cilia("connectivity", "test")


def test_open_connections_to_another_node_survive_the_switch_both_ways(scene):
    client, listeners = scene.pod("node1", "a"), listen(scene.node, OPEN)
    while_on = connect(client, scene.node, listeners)
    assert_unmasqueraded(while_on, client)
    scene.cluster.restart("agent/node1", settings={"host-firewall": "false"})
    while_off = connect(client, scene.node, listeners)
    assert_unmasqueraded(while_off, client)
    scene.apply(pod_policy("a", egress=[rule(OPEN)]))  # all flows are evaluated again
    assert not broken(while_on + while_off)
    scene.cluster.restart("agent/node1")
    scene.apply(pod_policy("a", egress=[rule(OPEN, CLOSED)]))
    assert not broken(while_on + while_off)
    assert_unmasqueraded(connect(client, scene.node, listeners), client)


async def check_published_port(scene, web):
    a, b = scene.pod("node1", "a"), scene.pod("node1", "b")
    connections = connect(a, scene.node, listen(web, OPEN), PUBLISHED)
    assert_unmasqueraded(connections, a)
    scene.apply(pod_policy("web", ingress=[rule(OPEN, fromEndpoints=apps("a"))]))
    assert not broken(connections)
    web.close()
    async with echoing([web], tcp=[OPEN]):
        await expect([(a, scene.node, PUBLISHED)], [(b, scene.node, PUBLISHED)])


async def test_pod_reaches_host_port_of_another_node_with_its_identity(scene):
    web = scene.pod("node2", "web")
    ports = [{"name": each.lower(), "protocol": each, "port": OPEN, "hostPort": PUBLISHED} for each in ("TCP", "UDP")]
    scene.services.apply(service(type="ClusterIP", ports=ports))
    await check_published_port(scene, web)


async def test_pod_reaches_port_that_another_nodes_nat_rules_publish(scene):
    web = scene.pod("node2", "web")
    with publishing(scene.node, web):
        await check_published_port(scene, web)


def test_pod_keeps_its_address_if_its_own_nodes_nat_rules_lead_to_another_node(scene):
    client = scene.pod("node1", "a")
    with publishing(scene.peer, scene.node):
        assert_unmasqueraded(connect(client, scene.peer, listen(scene.node, OPEN), PUBLISHED), client)


def test_pod_keeps_its_address_through_a_service_whose_backend_is_a_node(scene):
    client = scene.pod("node1", "a")
    backends = endpoint_slices("web", {each: {"ready": True} for each in scene.node.addresses})
    scene.services.apply(service(type="ClusterIP", selector=None), *backends)
    frontend = at(*scene.services.read(SERVICES)["shop/web"].cluster_ips)
    assert_unmasqueraded(connect(client, frontend, listen(scene.node, TARGET_PORT), PORT), client)
