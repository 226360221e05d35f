"""Host policy and ClusterNetworkPolicy together, with encryption, BGP, DSR, kube-proxy and ufw."""

from contextlib import closing

import pytest

from cilia.cli.localcluster.namespaces import ip
from laboratory.balancing.clients import ClientPath, distinct_flow
from laboratory.balancing.manifests import PUBLIC_NETWORKS
from laboratory.balancing.site import Site
from laboratory.bgp.fabric import Fabric
from laboratory.encryption import encrypt, through_wireguard
from laboratory.faults.firewalls import KUBE_PROXY, UFW, USUAL, set_firewall
from laboratory.pool import in_both_modes
from laboratory.traffic.echo_servers import echoing
from services.agent.core.balancer.frontends import Kind
from tests.cluster.bgp.network import Network
from tests.cluster.bgp.test_restarts import SLOW_BFD, wait_for_bfd
from tests.cluster.host_firewall import CLUSTER_CONFIG
from tests.cluster.host_firewall.scene import (
    CLOSED,
    OPEN,
    apps,
    at,
    broken,
    cidrs,
    connect,
    expect,
    host_policy,
    listen,
    pod_policy,
    rule,
)

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
CLUSTER_CONFIGS = in_both_modes(CLUSTER_CONFIG)
LASTING, ADMIN_DENIED, UFW_DENIED = 8083, 8084, 8085
UFW_ALLOW = f"""
add rule inet ufw input meta l4proto {{ tcp, udp }} th dport {{ 179, 3784, 51871-51872, {OPEN}-{ADMIN_DENIED} }} accept
"""


def tier(name, **rules):
    spec = {"tier": name, "priority": 1, "subject": {"namespaces": {}}, **rules}
    head = {"apiVersion": "policy.networking.k8s.io/v1alpha2", "kind": "ClusterNetworkPolicy"}
    return head | {"metadata": {"name": name.lower()}, "spec": spec}


def tier_rule(action, port, direction, *peers):
    return {"action": action, direction: peers, "protocols": [{"tcp": {"destinationPort": {"number": port}}}]}


def apply_policies(scene):
    pods = {"namespaces": {}}
    ports = OPEN, LASTING, ADMIN_DENIED, UFW_DENIED
    outward = tier_rule("Deny", ADMIN_DENIED, "to", {"nodes": {}}, {"networks": cidrs(scene.world)})
    scene.apply(
        host_policy(
            ingress=[rule(*ports, fromEndpoints=apps("a")), rule(CLOSED, fromEntities=["remote-node"])],
            egress=[rule(OPEN, CLOSED)],
        ),
        tier("Admin", ingress=[tier_rule("Accept", OPEN, "from", pods)], egress=[outward]),
        tier("Baseline", ingress=[tier_rule("Deny", CLOSED, "from", pods)]),
        pod_policy("b", ingress=[{}]),
    )


@pytest.fixture
def network(scene):
    """Yield a router that learns public addresses only by BGP, from nodes that have ufw's rules."""
    for node in scene.nodes:
        set_firewall(node.network, KUBE_PROXY + UFW + UFW_ALLOW)
    with closing(Site(scene.cluster)) as site, closing(Fabric(scene.cluster)) as fabric:
        ip(f"-n {scene.cluster.layout.hub}", [f"route del {each}" for each in PUBLIC_NETWORKS])
        yield Network(site, fabric)
    for node in scene.nodes:
        set_firewall(node.network, USUAL)
    encrypt(scene.cluster, "disable")


def sources_seen(site, row):
    """Return the client addresses that a Service's backends see of the external host."""
    seen = set()
    for target in site.targets(row, Kind.LOAD_BALANCER, Kind.NODE_PORT) * 6:
        with closing(distinct_flow(ClientPath(site.world, target))) as flow:
            seen.add(flow.ask().source)
    return seen


async def test_host_policy_and_tiers_hold_with_bgp_dsr_and_ufw_while_encryption_is_switched(scene, network):
    node, world, a, b = scene.node, scene.world, scene.pod("node1", "a"), scene.pod("node2", "b")
    apply_policies(scene)
    network.connect("bfd 10 500 500", bfd=SLOW_BFD)
    dsr, snat = (network.site.expose(mode, {"forwarding-mode": mode}) for mode in ("dsr", "snat"))
    network.wait_for(dsr.balancer_ips + snat.balancer_ips)
    wait_for_bfd(network)
    sessions, listeners, lasting = network.sessions_opened(), listen(node, LASTING), []

    async def check():
        await expect(
            [(a, node, OPEN), (scene.peer, node, CLOSED), (node, world, OPEN), (a, b, OPEN), (a, world, CLOSED)],
            [(a, node, CLOSED), (scene.peer, node, OPEN), (world, node, OPEN), (a, b, CLOSED), (b, a, CLOSED)],
        )
        await expect(denied=[(a, node, ADMIN_DENIED), (a, world, ADMIN_DENIED), (a, node, UFW_DENIED)])
        await expect([(scene.peer, at(b.endpoint.gateway, b.endpoint.gateway_ipv6), CLOSED), (node, a, OPEN)])
        assert sources_seen(network.site, dsr) == set(world.addresses)
        assert sources_seen(network.site, snat) - set(world.addresses)
        lasting.extend(connect(a, node, listeners))
        assert not broken(lasting)

    async with echoing([node, world, a, b], tcp=(OPEN, CLOSED, ADMIN_DENIED, UFW_DENIED)):
        await check()
        for options in ((), ("--nodes",)):
            encrypt(scene.cluster, "enable", *options)
            with through_wireguard(scene.cluster, "node1", "node2", packets=20):
                await check()
        encrypt(scene.cluster, "disable")
        await check()
    assert network.sessions_opened() == sessions


async def test_allowed_port_that_netfilter_forwards_and_masquerades_needs_no_egress_rule(scene):
    web, port = scene.pod("node1", "web"), 31999
    rules = f"""
    table inet services {{
        chain prerouting {{
            type nat hook prerouting priority dstnat;
            tcp dport {port} dnat ip to {web.ipv4}:{OPEN}
            tcp dport {port} dnat ip6 to [{web.ipv6}]:{OPEN}
        }}
        chain postrouting {{ type nat hook postrouting priority srcnat; ct status dnat masquerade; }}
    }}
    """
    set_firewall(scene.node.network, KUBE_PROXY + rules)
    try:
        scene.apply(host_policy(ingress=[rule(port)], egress=[{}]))
        async with echoing([web, scene.node], tcp=[OPEN]):
            await expect([(scene.world, scene.node, port)], [(scene.world, scene.node, OPEN)])
    finally:
        set_firewall(scene.node.network, USUAL)
