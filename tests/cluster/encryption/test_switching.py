"""Switching encryption on and off under every kind of traffic, in each way of routing."""

from dataclasses import replace

from cilia.cli.localcluster.namespaces import ip
from cilia.contracts.services import SERVICES
from laboratory.balancing.control import Services
from laboratory.balancing.manifests import PORT, PUBLIC_NETWORKS, address_pool, service
from laboratory.encryption import encrypt
from laboratory.pool import Configuration
from laboratory.traffic.capture import capture
from services.agent.features.encryption.reverse_path import TUNNEL_ADDRESS
from tests.cluster.encryption.nodes import devices_of, mtu_of, show
from tests.cluster.encryption.traffic import marked_traffic, pods_on

OVERLAY = Configuration(nodes=2, external_host=True, agent_settings=(("balancer-xdp", "true"),))
NATIVE = replace(OVERLAY, routing="native")
CLUSTER_CONFIGS = {
    "overlay": OVERLAY,
    "native": NATIVE,
    "routed": replace(NATIVE, agent_settings=(("masquerade", "false"), ("native-fallback", "routes"))),
    "stack": replace(NATIVE, firewall="", agent_settings=(("host-routing", "stack"), ("balancer-dispatch", "tunnel"))),
}
ALTERS_CLUSTER = True


def expose(cluster, client):
    """Create SNAT and DSR Services for ``app: web``; return the paths to them through node1."""
    services, node, world = Services(cluster), cluster.host("node1"), cluster.external_host()
    manifests = [service(mode, {"forwarding-mode": mode}) for mode in ("snat", "dsr")]
    for number, manifest in enumerate(manifests):
        for port in manifest["spec"]["ports"]:
            port["nodePort"] = 31000 + number
    services.apply(address_pool(), *manifests)
    routes = zip(PUBLIC_NETWORKS, node.addresses, strict=True)
    ip(f"-n {cluster.layout.hub}", [f"route replace {network} via {address}" for network, address in routes])
    snat, dsr = (services.read(SERVICES)[f"shop/{mode}"] for mode in ("snat", "dsr"))
    return [
        *((client, address, PORT) for address in snat.cluster_ips),
        *((world, address, 31000) for address in node.addresses),
        *((world, address, PORT) for address in dsr.balancer_ips),
    ]


def host_state(cluster):
    """Return node1's rules, routes and devices."""
    host = cluster.host("node1")
    routes = sorted(
        str(each) for each in show(host, "-4", "route", "show", "table", "all") if each["dst"] != TUNNEL_ADDRESS
    )
    links = {each["ifname"]: each["mtu"] for each in show(host, "link")}
    return show(host, "rule"), show(host, "-6", "rule"), routes, links


def test_no_open_flow_loses_a_packet_while_encryption_is_switched_on_and_off(cluster):
    (client,), (server,) = pods_on(cluster, "node1"), pods_on(cluster, "node2", app="web")
    targets, pairs = expose(cluster, client), [(client, server), (cluster.host("node1"), server)]
    with marked_traffic(*pairs, targets=targets, is_answered=False) as first:
        first.wait_for_echoes()  # a new cluster may still be resolving its neighbours
    outside, mtu, before = cluster.external_host().addresses, mtu_of(client), host_state(cluster)
    with marked_traffic(*pairs, targets=targets) as old:
        encrypt(cluster, "enable")
        assert (mtu_of(client), mtu_of(server)) == (1390, 1390)
        with marked_traffic(
            targets=[*targets, *((each, at, 8080) for each, _ in pairs for at in server.addresses)]
        ) as new:
            with capture(cluster, outside=outside) as wire:
                old.assert_encrypted(cluster, "node1", "node2")
                new.assert_encrypted(cluster, "node1", "node2")
            encrypt(cluster, "disable")
    assert [*wire.problems(), *old.losses(), *new.losses()] == []
    assert (mtu_of(client), mtu_of(server), devices_of(cluster, "node1")) == (mtu, mtu, {})
    assert host_state(cluster) == before


def test_flows_to_remote_node_survive_every_step_of_switching_encryption(cluster):
    (client,), host, other = pods_on(cluster, "node1"), cluster.host("node1"), cluster.host("node2")
    (server,) = pods_on(cluster, "node2", app="web")
    targets = expose(cluster, client)
    with marked_traffic((client, other), (host, other), (host, server), targets=targets) as traffic:
        encrypt(cluster, "enable", "--nodes")
        with capture(cluster, outside=cluster.external_host().addresses) as wire:
            encrypt(cluster, "rotate")
            traffic.assert_encrypted(cluster, "node1", "node2")
        encrypt(cluster, "disable")
    assert [*wire.problems(), *traffic.losses()] == []
