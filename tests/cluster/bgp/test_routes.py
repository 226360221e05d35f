"""Tests which BGP routes the router receives, and their attributes."""

import subprocess
from contextlib import ExitStack, closing

import pytest

from cilia.cli.localcluster.namespaces import ip
from cilia.contracts.ipam import IPAM_CORDON, CordonNode
from cilia.contracts.services import BackendState
from cilia.contracts.tables import NODES as NODE_TABLE
from cilia.kernel.bird.config import KERNEL_TABLE
from laboratory.balancing.clients import SILENT, ClientPath, Target, ask, distinct_flow, outcome
from laboratory.balancing.manifests import EXTERNAL_IPS, PORT, TARGET_PORT
from laboratory.bgp.manifests import ALL_SERVICES, POD_NETWORKS, advertisement
from laboratory.programs.networkd import running_networkd
from laboratory.wait import block_until
from tests.cluster.bgp.network import NODES

pytestmark = pytest.mark.cluster
MAGLEV_DSR = {"lb-algorithm": "maglev", "forwarding-mode": "dsr"}


def test_client_behind_the_bgp_router_reaches_services_and_pods(network):
    site = network.site
    network.connect(entries=(ALL_SERVICES, POD_NETWORKS))
    row = site.expose(externalIPs=EXTERNAL_IPS, externalTrafficPolicy="Local")
    network.wait_for(row.balancer_ips + row.external_ips)
    for address in row.balancer_ips + row.external_ips:
        assert network.backends(address) == {"web1", "web2", "web3"}
    blocks = site.services.read(NODE_TABLE)["node2"].pod_cidrs
    network.wait_for(blocks, ["node2"])
    for address in site.web[1].addresses:
        assert ask(site.world, Target(address, TARGET_PORT)).source in site.world.addresses

    (peer,) = network.show("bgp", "peers", "--node", "node2")
    assert (peer["state"], peer["advertised"]) == ("established", 4 + len(blocks))
    listed = {each["prefix"] for each in network.show("bgp", "routes", "--node", "node2")}
    assert listed >= {*blocks, f"{EXTERNAL_IPS[0]}/32", f"{EXTERNAL_IPS[1]}/128"}
    assert "established" in network.cilia("bgp", "peers").stdout
    assert blocks[0] in network.cilia("bgp", "routes", "--peer", "router").stdout


def test_merged_bgp_communities_change_without_route_withdrawal(network):
    network.connect()
    addresses = network.site.expose().balancer_ips
    network.wait_for(addresses)
    first = {"attributes": {"communities": {"standard": ["64512:7"], "wellKnown": ["no-export"]}}}
    second = {
        "attributes": {"communities": {"large": ["4200000000:1:2"]}},
        "selector": {"matchLabels": {"io.kubernetes.service.name": "web"}},
    }
    opened = network.sessions_opened()
    with network.router.recording() as changes:
        network.apply(advertisement(ALL_SERVICES | first, ALL_SERVICES | second))
        for address in addresses:
            block_until(lambda at=address: all("community" in each for each in network.router.paths(at).values()))
            for path in network.router.paths(address).values():
                assert path["community"]["string"] == "64512:7 no-export"
                assert path["largeCommunity"]["string"] == "4200000000:1:2"
    assert [line for line in changes if line.count("nexthop") < 3] == []
    assert network.sessions_opened() == opened
    assert network.show("bgp", "routes")[0]["communities"] == ["64512:7", "65535:65281", "4200000000:1:2"]


def test_bgp_service_routes_follow_backend_nodes_and_external_traffic_policy(network):
    network.connect()
    for policy, pod, nodes in (
        ("Cluster", "web2", NODES),
        ("Local", "web2", ["node2"]),
        ("Local", "web3", ["node3"]),
        ("Cluster", "web3", NODES),
    ):
        addresses = network.site.expose(externalTrafficPolicy=policy, selector={"name": pod}).balancer_ips
        network.wait_for(addresses, nodes)
        assert [network.backends(each, 8) for each in addresses] == [{pod}, {pod}]
    network.site.expose(externalTrafficPolicy="Local")
    network.site.services.mark("shop/web", "web1", BackendState.TERMINATING)
    network.wait_for(addresses, NODES[1:])


@pytest.mark.parametrize("policy", ["Cluster", "Local"])
def test_bgp_advertises_shared_ip_while_any_service_needs_it(network, policy):
    site, sharing = network.site, {"lbipam.cilium.io/sharing-key": "one"}
    network.connect()
    addresses = site.expose("web", sharing, externalTrafficPolicy=policy).balancer_ips
    assert site.expose("other", sharing, externalTrafficPolicy=policy, ports=[{"port": 81}]).balancer_ips == addresses
    network.wait_for(addresses)
    site.services.delete("Service/shop/other")
    network.wait_for(site.expose("later").balancer_ips)
    assert [network.fabric.advertisers(each) for each in addresses] == [{*NODES}] * 2
    site.services.delete("Service/shop/web")
    network.wait_for(addresses, ())


@pytest.mark.parametrize("annotations", [{}, MAGLEV_DSR], ids=["snat", "dsr"])
def test_bgp_aggregate_route_reaches_services_without_routing_loop(network, annotations):
    site = network.site
    lengths = {"addresses": ["LoadBalancerIP"], "aggregationLengthIPv4": 24, "aggregationLengthIPv6": 112}
    network.connect(entries=[ALL_SERVICES | {"service": lengths}])
    row = site.expose("web", annotations)
    network.wait_for(["203.0.113.0/24", "2001:db8:80::/112"])
    network.wait_for(row.balancer_ips, ())
    for address in row.balancer_ips:
        assert len(network.backends(address)) == 3
        assert all(outcome(each, Target(address, PORT)).startswith("shop/web") for each in (site.client, site.node))
    for unused in EXTERNAL_IPS:  # a loop would end in "time exceeded"
        assert outcome(site.world, Target(unused, PORT), seconds=1) == SILENT


def test_draining_a_bgp_node_breaks_no_connection(network):
    network.connect()
    addresses = network.site.expose("web", MAGLEV_DSR).balancer_ips
    network.wait_for(addresses)
    with ExitStack() as stack:
        ways = [ClientPath(network.site.world, Target(each, PORT)) for each in addresses] * 50
        flows = [stack.enter_context(closing(distinct_flow(way))) for way in ways]
        backends, communities = [flow.ask().backend for flow in flows], set()

        def is_advertised():
            assert [flow.ask().backend for flow in flows] == backends
            path = network.router.paths(addresses[0]).get(network.fabric.ipv4[0], {})
            communities.add(path.get("community", {}).get("string"))
            return path

        with ExitStack() as drained:
            drained.callback(network.cilia, "node", "undrain", "node1")
            network.cilia("node", "drain", "node1")
            block_until(lambda: not is_advertised())
            network.wait_for(addresses, NODES[1:])
            assert not is_advertised()
        network.wait_for(addresses)
        assert is_advertised()
    assert "graceful-shutdown" in communities
    assert len(set(backends)) == 3


def test_cordoned_node_withdraws_service_routes_only_while_another_node_has_a_session(network):
    def cordon(*cordoned):
        for request in (CordonNode(node, node in cordoned) for node in NODES):
            network.site.services.run(lambda session, request=request: session.call(IPAM_CORDON, request))

    network.connect(entries=(ALL_SERVICES, POD_NETWORKS))
    addresses = network.site.expose().balancer_ips
    network.wait_for(addresses)
    try:
        cordon("node1", "node2")
        network.wait_for(addresses, ["node3"])
        network.wait_for(network.site.services.read(NODE_TABLE)["node1"].pod_cidrs, ["node1"])
        assert network.cilia("node", "list").stdout.count("ok, cordoned") == 2
        network.router.configure("remote-as external", peers=network.fabric.ipv4[:2])
        network.wait_for(addresses, NODES[:2])
        cordon(*NODES)
        network.router.configure("remote-as external", peers=network.fabric.ipv4)
        network.wait_for(addresses)
        assert network.backends(addresses[0]) == {"web1", "web2", "web3"}
    finally:
        cordon()


def test_bgp_interface_address_advertisement_tracks_link_state(network):
    node = f"-n {network.cluster.layout.namespace('node1')}"
    ip(
        node,
        ["link add anycast up type veth peer name other", "link set other up", "addr add 192.0.2.9/28 dev anycast"],
    )
    try:
        network.connect(entries=[{"advertisementType": "Interface", "interface": {"name": "anycast"}}])
        network.wait_for(["192.0.2.9"], ["node1"])
        ip(node, ["link set other down"])
        network.wait_for(["192.0.2.9"], ())
    finally:
        ip(node, ["link del anycast"])


def test_externally_removed_bgp_routes_and_config_are_restored(network):
    network.connect()
    addresses = network.site.expose().balancer_ips
    network.wait_for(addresses)
    routes = ["ip", "-n", network.cluster.layout.namespace("node1"), "route"]
    config = network.fabric.directory("node1") / "bird.conf"
    config.unlink()
    subprocess.run([*routes, "flush", "table", str(KERNEL_TABLE)], check=True)
    block_until(config.exists)
    block_until(
        lambda: addresses[0] in subprocess.check_output([*routes, "show", "table", str(KERNEL_TABLE)], text=True)
    )
    network.wait_for(addresses)


def test_networkd_withdraws_no_bgp_route_even_without_the_agent(network):
    network.connect()
    addresses, namespace = network.site.expose().balancer_ips, network.cluster.layout.namespace("node1")
    network.wait_for(addresses)
    with ExitStack() as stack:
        network.cluster.freeze("agent/node1")
        stack.callback(network.cluster.thaw, "agent/node1")
        with network.router.recording() as changes, running_networkd(namespace):
            routes = subprocess.check_output(["ip", "-n", namespace, "route", "show", "table", "all"], text=True)
    assert all(f"{each} dev cilia_net table {KERNEL_TABLE}" in routes for each in addresses)
    assert changes == []
