"""Faults that users have reported of the egress gateways of Cilium, Antrea and OVN-Kubernetes."""

from contextlib import closing

import pytest

from cilia.cli.localcluster.namespaces import ip
from laboratory.balancing.clients import REFUSED, ClientPath, Flow, outcome
from laboratory.egress.manifests import EGRESS_IPS, egress_policy, floating_policy
from laboratory.traffic.attempts import reaches_icmp
from services.agent.core.balancer.frontends import Kind
from tests.cluster.egress.scene import source_of, targets

pytestmark = pytest.mark.cluster
BULK_BYTES = 500_000


async def test_ping_and_icmp_errors_pass_the_gateway(scene):
    """Echo requests left with the pod's address in cilium/cilium#23173."""
    scene.apply(floating_policy())
    for pod in scene.web[:2]:
        for target in targets(scene.partner, ["udp"]):
            assert await reaches_icmp(pod, target.address, seconds=5)
            assert outcome(pod, target._replace(port=1)) == REFUSED
    scene.expect_log(EGRESS_IPS)


@pytest.mark.parametrize("path_mtu", [1500, 1300])
def test_full_tcp_segments_pass_the_gateway_both_ways(scene, path_mtu):
    """With native routing, they did not fit into the tunnel before cilium/cilium#20269."""
    hub, routes = f"-n {scene.cluster.layout.hub}", [f"{each} dev to-world" for each in scene.partner.addresses]
    ip(hub, [f"route add {each} mtu lock {path_mtu}" for each in routes])
    scene.undo.callback(ip, hub, [f"route del {each}" for each in routes])
    scene.apply(floating_policy())
    for pod in scene.web[:2]:
        for target in targets(scene.partner, ["tcp"]):
            assert source_of(ClientPath(pod, target), size=BULK_BYTES) in EGRESS_IPS, (pod.name, target)
    scene.expect_log(EGRESS_IPS)


@pytest.mark.parametrize("size", [1450, 4000])
def test_datagrams_larger_than_the_tunnel_pass_the_gateway_both_ways(scene, size):
    """Such replies were lost in cilium/cilium#38828, and before ovn-kubernetes#4036.

    Each end may lose one datagram, from which it learns the path MTU.
    """
    scene.apply(floating_policy())
    for pod in scene.web[:2]:
        for target in targets(scene.partner, ["udp"]):
            seen = [source_of(ClientPath(pod, target), size=size, seconds=seconds) for seconds in (0.3, 0.3, 5)]
            assert seen[-1] in EGRESS_IPS, (pod.name, target, seen)
    scene.expect_log(EGRESS_IPS)


def test_egress_ip_can_also_be_the_address_of_a_service(scene):
    """Replies were taken for requests to the Service in cilium/cilium#45408."""
    row = scene.expose(externalIPs=EGRESS_IPS)
    scene.add_addresses(scene.hosts["node2"], EGRESS_IPS)  # as kube-vip does
    scene.apply(egress_policy("node2", addresses=EGRESS_IPS), gateways=["node2"])
    scene.expect(EGRESS_IPS)
    for target in scene.targets(row, Kind.EXTERNAL_IP) * 3:
        assert outcome(scene.world, target).startswith("shop/web"), target


def test_recreated_pod_gets_the_source_of_its_own_labels(scene):
    """A recreated pod had the wrong source in cilium/cilium#17333. These reuse address and port."""
    scene.apply(floating_policy())
    addresses = ()
    for namespace, expected in (("shop", EGRESS_IPS), ("office", scene.own("node1")), ("shop", EGRESS_IPS)):
        pod = scene.cluster.pod("node1", namespace, "database-0", {"app": "database"}, addresses=addresses)
        for target in targets(scene.partner, ["udp"]):
            with closing(Flow(pod, target, source_port=5000)) as flow:
                assert flow.ask().source in expected
        addresses = pod.addresses
        scene.remove(pod)


def test_pods_of_a_former_gateway_still_reach_the_world(scene):
    """The review of ovn-kubernetes#2945 found that such pods were left without any SNAT."""
    for gateway in ("node2", "node3"):
        scene.apply(egress_policy(gateway), gateways=[gateway])
        scene.expect(scene.own(gateway))
    scene.delete("partner")
    for pod in scene.web:
        scene.expect(scene.own(pod.node), pod)


def test_gateway_shares_its_own_address_with_its_host_and_masqueraded_pods(scene):
    """All clients use one source port, so the gateway must keep their replies apart."""
    scene.apply(egress_policy())
    clients = (scene.hosts["node2"], scene.cluster.pod("node2", "office", "desk", {"app": "desk"}), *scene.web)
    for port, ordered in ((40_000, clients), (40_001, clients[::-1])):
        for target in targets(scene.partner):
            flows = [scene.undo.enter_context(closing(Flow(each, target, source_port=port))) for each in ordered]
            assert len({flow.ask().source_port for flow in flows * 2}) == len(clients)
    scene.expect_log(scene.own("node2"))
