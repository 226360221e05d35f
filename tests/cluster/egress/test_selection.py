"""Which traffic uses a gateway, and with which address."""

from contextlib import closing

import pytest

from cilia.cli.localcluster.namespaces import ip
from laboratory.balancing.clients import ClientPath
from laboratory.balancing.manifests import endpoint_slices
from laboratory.balancing.second_link import second_link
from laboratory.egress.eager_pod import EagerPod
from laboratory.egress.manifests import EGRESS_IPS, OTHER_IPS, egress_policy, floating_policy, on_nodes
from laboratory.faults.firewalls import forwarding
from laboratory.wait import block_until
from services.agent.core.balancer.frontends import Kind
from tests.cluster.egress.scene import source_of, targets
from tests.cluster.host_firewall.scene import cidrs

pytestmark = pytest.mark.cluster


def test_only_selected_pods_leave_with_the_egress_ip_on_the_gateways_device(scene):
    scene.add_addresses(scene.hosts["node2"], EGRESS_IPS)
    scene.apply(egress_policy("node2", addresses=EGRESS_IPS), gateways=["node2"])
    scene.expect(EGRESS_IPS)
    scene.expect_log(EGRESS_IPS)
    for node in ("node1", "node2"):
        scene.expect(scene.own(node), scene.cluster.pod(node, "office", node, {"app": "web"}), scene.hosts[node])
    scene.expect_log(EGRESS_IPS, scene.own("node1"), scene.own("node2"))


def test_ipv6_leaves_with_the_address_of_the_device_that_has_the_ipv4_egress_ip(scene):
    scene.add_addresses(scene.hosts["node2"], EGRESS_IPS)
    scene.apply(egress_policy(egressGateway=on_nodes("node2", egressIP=EGRESS_IPS[0])), gateways=["node2"])
    scene.expect(expected := (EGRESS_IPS[0], scene.own("node2")[1]))
    scene.expect_log(expected)


def test_100_new_pods_never_leave_with_another_address(scene):
    """cilium/cilium#26503. Every fourth pod has a new identity."""
    scene.apply(floating_policy())
    for number in range(100):
        with closing(EagerPod(scene.cluster.layout, f"node{1 + number % 3}", f"new-{number}", scene.partner)) as pod:
            pod.connect({"batch": str(number // 4)})
            try:
                scene.expect(EGRESS_IPS, pod.machine)
            finally:
                pod.disconnect()
    scene.expect_log(EGRESS_IPS)


def test_longest_destination_prefix_wins_and_excluded_cidrs_are_masqueraded(scene):
    special, excluded = scene.add_server(), scene.add_server()
    scene.apply(
        floating_policy(excludedCIDRs=cidrs(excluded)),
        floating_policy(name="special", addresses=OTHER_IPS, destinationCIDRs=cidrs(special)),
    )
    scene.expect(EGRESS_IPS)
    scene.expect(OTHER_IPS, server=special)
    scene.expect(scene.own("node1"), scene.client, server=excluded)


def test_egress_selector_follows_the_labels_of_pod_and_node(scene):
    selector = on_nodes("node1") | {"podSelector": {"matchLabels": {"app": "web"}}}
    scene.apply(floating_policy(selectors=[selector]), gateways=())
    scene.expect(EGRESS_IPS, scene.web[0])
    scene.expect(scene.own("node3"), scene.web[2])
    for app, addresses in (("web", EGRESS_IPS), ("client", scene.own("node1"))):
        scene.client.relabel({"app": app})
        scene.expect(addresses, scene.client)


def test_each_pod_keeps_one_gateway_of_a_list(scene):
    pods = [scene.cluster.pod("node1", "shop", f"replica-{number}", {"app": "many"}) for number in range(8)]
    scene.apply_list()
    pairs = {host.ipv4: host.addresses for host in scene.hosts.values()}
    for pod in pods:
        scene.expect(pairs[source_of(ClientPath(pod, targets(scene.partner)[0]))], pod)
    scene.expect_log(scene.own("node2"), scene.own("node3"))


def test_default_route_policy_leaves_replies_and_cluster_traffic_alone(scene):
    """cilium/cilium#17866 and #36929, antrea-io/antrea#3362."""
    pod = scene.web[0]
    scene.undo.enter_context(forwarding(scene.hosts["node1"].network))
    routes = [f"{address} via {node}" for address, node in zip(pod.addresses, scene.own("node1"), strict=True)]
    ip(f"-n {scene.cluster.layout.hub}", [f"route add {each}" for each in routes])
    scene.undo.callback(ip, f"-n {scene.cluster.layout.hub}", [f"route del {each}" for each in routes])
    for host in scene.hosts.values():
        scene.backends.serve(host)
    ways = [ClientPath(scene.client, at) for server in (*scene.web, *scene.hosts.values()) for at in targets(server)]
    ways += [ClientPath(client, at) for client in (scene.world, scene.hosts["node3"]) for at in targets(pod)]
    for mode, backend in (("snat", "web1"), ("snat", "web3"), ("dsr", "web3")):
        ways += scene.ways(scene.expose(f"{mode}-{backend}", {"forwarding-mode": mode}, selector={"name": backend}))
    before = {repr(way): source_of(way) for way in ways}
    scene.apply(floating_policy())
    assert {repr(way): source_of(way) for way in ways} == before  # no two errors are equal
    scene.expect(EGRESS_IPS)


def test_api_server_outside_the_cluster_is_reached_without_the_gateway(scene):
    server = scene.add_server()
    scene.apply(floating_policy())
    settings = {"kube-apiserver-addresses": ",".join(server.addresses)}
    scene.cluster.restart("service/identity-1", settings=settings)
    scene.undo.callback(scene.cluster.restart, "service/identity-1")
    ways = [ClientPath(scene.client, target) for target in targets(server)]
    block_until(lambda: {*map(source_of, ways)} == {*scene.own("node1")}, seconds=20, poll_seconds=0.2)
    scene.expect(EGRESS_IPS)


def test_outside_backend_of_a_service_sees_the_egress_ip(scene):
    row = scene.expose("database", type="ClusterIP", selector=None)
    slices = endpoint_slices("database", {address: {"ready": True} for address in scene.partner.addresses})
    scene.apply(floating_policy(), *slices)
    ways = [ClientPath(pod, target) for pod in scene.web for target in scene.targets(row, Kind.CLUSTER_IP)]
    assert {*map(source_of, ways)} == {*EGRESS_IPS}
    scene.expect_log(EGRESS_IPS)


def test_egress_ip_on_a_second_uplink_leaves_by_that_device(scene):
    """cilium/cilium#21452, #28498 and #32679. eth0's router has no way to the partner."""
    addresses, routers = ("192.0.2.252", "2001:db8:2::fc"), ("192.0.2.254", "2001:db8:2::fe")
    scene.undo.enter_context(second_link(scene, ("192.0.2.0/24", "2001:db8:2::/120")))
    for family, address, router, partner in zip("46", addresses, routers, scene.partner.addresses, strict=True):
        gateway, hub = f"-{family} -n {scene.hosts['node2'].network}", f"-n {scene.cluster.layout.hub}"
        ip(gateway, [f"route add default via {router} table 100", f"rule add from {address} table 100"])
        scene.undo.callback(ip, gateway, [f"rule del from {address} table 100"])
        ip(hub, [f"route add blackhole {partner}"])
        scene.undo.callback(ip, hub, [f"route del blackhole {partner}"])
    by_device = egress_policy(egressGateway=on_nodes("node2", interface="eth1"))
    for policy in (egress_policy("node2", addresses=addresses), by_device):
        scene.apply(policy, gateways=["node2"])
        scene.expect(addresses)
    scene.expect_log(addresses)
