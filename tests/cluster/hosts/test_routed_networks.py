"""Native routing with node1 and node2 on one link, and node3 behind the router."""

import subprocess
from contextlib import closing
from ipaddress import ip_address, ip_network

import pytest

from cilia.cli.localcluster import external_host
from cilia.cli.localcluster.namespaces import ip, set_sysctls
from cilia.contracts.agent import AgentStatus
from cilia.contracts.messages import Empty
from cilia.contracts.tables import NODES
from laboratory.balancing.clients import SILENCE_SECONDS, SILENT, ClientPath, Target, distinct_flow, outcome
from laboratory.balancing.manifests import PUBLIC_NETWORKS
from laboratory.balancing.site import Site
from laboratory.faults.firewalls import set_firewall
from laboratory.policies import Policies
from laboratory.pool import Configuration
from laboratory.wait import block_until
from services.agent.core.balancer.frontends import Kind
from tests.cluster.balancing.flows import frames_of
from tests.cluster.hosts.checks import (
    ailment,
    connectivity_test,
    failed,
    failures,
    sources,
    wait_until_working,
    ways_to,
)
from tests.cluster.hosts.layouts import add_addresses, run

pytestmark = pytest.mark.cluster

ALTERS_CLUSTER = True
SETTINGS = {
    "routes": {"native-fallback": "routes"},
    "tunnel": {"native-fallback": "tunnel"},
    "dispatch": {"native-fallback": "routes", "balancer-dispatch": "tunnel"},
}
CLUSTER_CONFIGS = {
    name: Configuration(
        external_host=True, routing="native", agent_settings=(*settings.items(), ("health-period-seconds", "1"))
    )
    for name, settings in SETTINGS.items()
}
FAR, FAR_ROUTER = ("172.30.0.3", "fd00:30::3"), ("172.30.0.1", "fd00:30::1")
DROP_OPTIONS = """
table inet router {
    chain forward {
        type filter hook forward priority 0;
        iifname "br0" oifname "br0" accept
        ip hdrlength > 5 drop
        exthdr dst exists drop
    }
}
"""
POLICY = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: far, namespace: shop}
spec:
  endpointSelector: {matchLabels: {name: web3}}
  ingress: [%s]
"""


@pytest.fixture(scope="module")
def mode(configuration):
    return next(name for name, each in CLUSTER_CONFIGS.items() if each == configuration)


@pytest.fixture(scope="module")
def site(shared_cluster, mode):
    """The router has routes to pods, and passes IP options, only if the mode needs that."""
    move_behind_router(shared_cluster)
    with closing(Site(shared_cluster)) as site:
        for node in site.services.read(NODES).values() if mode != "tunnel" else ():
            on_router(site, *(f"route add {to} via {node.ipv6 if ':' in to else node.ipv4}" for to in node.pod_cidrs))
        if mode != "routes":
            set_firewall(shared_cluster.layout.hub, DROP_OPTIONS)
        wait_until_working(ways_to(site.client, *site.web[2].addresses))
        yield site


def on_router(site, *commands):
    ip(f"-n {site.cluster.layout.hub}", commands)


def move_behind_router(cluster):
    host = cluster.host("node3")
    cluster.kill("agent/node3")
    addresses = [f"addr add {FAR_ROUTER[0]}/24 dev to-node3", f"addr add {FAR_ROUTER[1]}/64 dev to-node3 nodad"]
    ip(f"-n {cluster.layout.hub}", ["link set to-node3 nomaster", *addresses])
    run(host, "addr flush dev eth0 scope global")
    add_addresses(host, "eth0", f"{FAR[0]}/24", f"{FAR[1]}/64")
    run(host, *(f"route replace default via {each}" for each in FAR_ROUTER))
    add_addresses(host, "lo", f"{host.ipv4}/32")  # the agent's health port stays there
    ip(f"-n {cluster.layout.hub}", [f"route add {host.ipv4} via {FAR[0]}"])
    cluster.start("agent/node3", settings={"ipv4": FAR[0], "ipv6": FAR[1]})


def public_ways(site, forwarding, backend="web3"):
    row = site.expose(f"{forwarding}-{backend}", {"forwarding-mode": forwarding}, selector={"name": backend})
    return [ClientPath(site.world, target) for target in site.targets(row, Kind.LOAD_BALANCER)]


def healthy_peers(site, node):
    health = site.cluster.agent_call(node, "status", Empty(), AgentStatus).health
    return sum(peer.state == "reachable" and peer.endpoint_probed for peer in health.peers)


def is_tunnelled(site, server):
    with frames_of(site.node.network, "eth0") as frames:
        assert sources(ways_to(site.client, *server.addresses)) == set(site.client.addresses)
    (answer,) = {frame[36:38] == (8472).to_bytes(2) for frame in frames if ip_address(server.ipv4).packed in frame}
    return answer


def test_native_routing_keeps_pod_ips_and_tunnels_only_as_fallback(site, mode):
    assert [is_tunnelled(site, server) for server in site.web[1:]] == [False, mode == "tunnel"]
    link = subprocess.check_output(["ip", "-n", site.client.network, "link", "show", "eth0"], text=True)
    assert f"mtu {1500 if mode == 'routes' else 1450} " in link


def test_pods_are_masqueraded_only_towards_hosts_that_cannot_route_to_them(site):
    near = site.cluster.host("node2")
    for server in (near, site.cluster.host("node3"), site.world):
        site.backends.serve(server)
    assert sources(ways_to(site.client, *near.addresses)) == set(site.client.addresses)
    assert sources(ways_to(site.client, *FAR)) == set(site.client.addresses)
    assert sources(ways_to(site.web[2], *site.world.addresses)) == set(FAR)


def test_policy_distinguishes_pods_nodes_and_clients_across_the_router(site, undo):
    policies = Policies(site.cluster)
    undo.callback(policies.delete_all)
    ways = {
        "{fromEndpoints: [{matchLabels: {app: client}}]}": ways_to(site.client, *site.web[2].addresses),
        "{fromEntities: [remote-node]}": ways_to(site.node, *site.web[2].addresses),
        "{fromEntities: [world]}": public_ways(site, "snat"),
    }
    for rule, allowed in ways.items():
        policies.apply(POLICY % rule)
        assert failures(allowed, datagram_bytes=100) == {}
        denied = [way for each in ways.values() if each is not allowed for way in each[::2]]
        assert {outcome(*way, seconds=SILENCE_SECONDS / 3) for way in denied} == {SILENT}


@pytest.mark.parametrize("backend", ["web2", "web3"])
def test_external_clients_reach_remote_backends_across_router(site, backend):
    assert sources(public_ways(site, "snat", backend)) == set(site.node.addresses)
    assert sources(public_ways(site, "dsr", backend)) == set(site.world.addresses)


def test_only_tunnelled_dsr_traffic_passes_router_that_drops_ip_options(site, mode, undo):
    if mode == "routes":
        set_firewall(site.cluster.layout.hub, DROP_OPTIONS)
        undo.callback(set_firewall, site.cluster.layout.hub, "")
    seconds, wanted = (SILENCE_SECONDS / 3, SILENT) if mode == "routes" else (5, "shop/web3")
    assert {outcome(*way, seconds=seconds) for way in public_ways(site, "dsr")} == {wanted}


def test_a_packet_to_an_unused_pod_address_does_not_loop(site):
    for block in site.services.read(NODES)["node3"].pod_cidrs:
        unused = ip_network(block)[60]
        with frames_of(site.cluster.host("node3").network, "eth0") as frames:
            assert outcome(site.client, Target(str(unused), 9, "udp"), seconds=SILENCE_SECONDS) == SILENT
        assert sum(unused.packed in frame for frame in frames) == 1


def test_health_probes_and_connectivity_test_pass_with_nodes_behind_router(site):
    assert failed(connectivity_test(site)) == []
    for node in site.cluster.state.nodes:
        block_until(lambda name=node.name: healthy_peers(site, name) == 2, seconds=30)
        assert ailment(site, node.name) == ""


@pytest.mark.parametrize("forwarding", ["snat", "dsr"])
def test_path_mtu_discovery_works_when_ecmp_sends_icmp_to_other_node(site, forwarding, undo):
    """The router sends all its errors to node1, as if it hashed their outer headers.

    That needs a rule, because Linux hashes its own errors by the packet that they quote.
    """
    hashing = {"fib_multipath_hash_policy": "3", "fib_multipath_hash_fields": str(0x37)}  # the 5-tuple
    set_sysctls(site.cluster.layout.hub, {f"ipv{each}/{name}": hashing[name] for each in "46" for name in hashing})
    undo.callback(site.route_via, "node1")
    nodes = site.node.addresses, site.cluster.host("node2").addresses, FAR
    for network, client, *hops in zip(PUBLIC_NETWORKS, site.world.addresses, *nodes, strict=True):
        on_router(site, f"route replace {network} " + " ".join(f"nexthop via {hop}" for hop in hops))
        on_router(site, f"route replace {network} via {hops[0]} table 100")
        router, rule = f"-{ip_network(network).version} -n {site.cluster.layout.hub}", "iif lo table 100"
        ip(router, [f"rule add {rule}"])
        undo.callback(ip, router, [f"rule del {rule}"])
        on_router(site, f"route add {client} dev {external_host.BRIDGE_PORT} mtu lock 1280")
        undo.callback(on_router, site, f"route del {client}")
    for backend in site.web[1:]:
        for way in public_ways(site, forwarding, backend.name.removeprefix("shop/"))[::2] * 25:
            ip(f"-{6 if way.target.is_ipv6 else 4} -n {backend.network}", ["route flush cache"])
            with closing(distinct_flow(way)) as flow:
                assert flow.ask(20_000).backend == backend.name
