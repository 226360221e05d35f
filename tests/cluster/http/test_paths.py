"""Rules hold on every path between a client and a server, in both address families."""

import json
import subprocess
from contextlib import ExitStack
from dataclasses import replace

import pytest

from laboratory.balancing.control import Services
from laboratory.balancing.manifests import service
from laboratory.faults.firewalls import KUBE_PROXY
from tests.cluster.http import CLUSTER_CONFIG
from tests.cluster.http.test_streams import event_streams
from tests.cluster.http.web import PORT, PUBLIC, assert_filtered, connect, policy, status
from tests.proxy.supervisor.test_streams import flowing

pytestmark = pytest.mark.cluster
_THROUGH_STACK = (*CLUSTER_CONFIG.agent_settings, ("host-routing", "stack"))
CLUSTER_CONFIGS = {
    "overlay": CLUSTER_CONFIG,
    "native": replace(CLUSTER_CONFIG, routing="native"),
    "stack": replace(CLUSTER_CONFIG, routing="native", agent_settings=_THROUGH_STACK, firewall=KUBE_PROXY),
}
ANYBODY = {}


@pytest.fixture
def expose(cluster, policies):
    """Return a function that creates the Service `web`, and returns its cluster IPs."""

    def apply(mode="snat"):
        ports = [{"port": 80, "targetPort": PORT, "nodePort": 31080}]
        Services(cluster).apply(service(annotations={"forwarding-mode": mode}, type="NodePort", ports=ports))
        return json.loads(policies.cilia("service", "get", "shop/web", "-o", "json").stdout)["cluster_ips"]

    yield apply
    Services(cluster).delete_all()


@pytest.fixture
def clients(cluster, client):
    return client, cluster.pod("node2", "shop", "neighbour", {"app": "client"})


@pytest.mark.parametrize("directions", [["ingress"], ["egress"], ["ingress", "egress"]], ids="+".join)
def test_server_behind_envoy_sees_client_ip_with_and_without_service(
    policies, clients, server, seen, expose, directions
):
    policies.apply("".join(policy(direction, PUBLIC) for direction in directions))
    for addresses, port in ((server.addresses, PORT), (expose(), 80)):
        for pod in clients:
            for own, address in zip(pod.addresses, addresses, strict=True):
                assert_filtered(pod, address, port)
                assert [(each.source, each.path) for each in seen] == [(own, "/public")]
                seen.clear()


@pytest.mark.parametrize("directions", [["ingress"], ["egress"], ["ingress", "egress"]], ids="+".join)
def test_closed_port_refuses_connections_under_http_policy(cluster, policies, clients, server, expose, directions):
    policies.apply("".join(policy(direction, PUBLIC, peers=ANYBODY) for direction in directions))
    world = cluster.external_host()
    targets = [(each, PORT) for each in server.addresses + world.addresses] + [(each, 80) for each in expose("dsr")]
    attempts = [(pod, *target) for pod in clients for target in targets]
    attempts += [(world, each, 31080) for node in ("node1", "node2") for each in cluster.host(node).addresses]
    for attempt in attempts:
        with pytest.raises(ConnectionRefusedError), connect(*attempt):
            pass


@pytest.mark.parametrize("direction", ["ingress", "egress"])
def test_http_stream_to_service_ends_when_policy_no_longer_allows_it(policies, client, server, expose, direction):
    addresses = expose()
    with event_streams(client, server) as start:
        plain = start("/b", addresses, 80)
        policies.apply(policy(direction, {"path": "/a"}) + policy(direction, name="other", port=1))
        assert not any(flowing(*plain))
        proxied = start("/a", addresses, 80)
        policies.apply(policy(direction, name="other", port=2))
        assert all(flowing(*proxied))
        policies.apply(policy(direction, {"path": "/b"}, peers=ANYBODY))
        assert not any(flowing(*proxied))


def test_http_request_must_pass_both_egress_and_ingress_rules(policies, clients, server, seen):
    policies.apply(policy("egress", {"path": "/(a|b)"}) + policy("ingress", {"path": "/(b|c)"}))
    for pod in clients:
        assert [status(pod, server.ipv4, path) for path in ("/b", "/a", "/a", "/c")] == [200, 403, 403, 403]
    policies.apply(policy("ingress", port=1))
    assert [status(pod, server.ipv4, "/b", seconds=0.3) for pod in clients] == ["dropped"] * 2
    assert len(seen) == 2


def test_proxied_http_requests_reach_nodes_and_are_masqueraded_to_world(cluster, policies, client, serve):
    policies.apply(policy("egress", PUBLIC, peers=ANYBODY))
    world = cluster.external_host()
    for host in (cluster.host("node1"), cluster.host("node2"), world):
        seen = serve(host)
        for address in host.addresses:
            assert_filtered(client, address)
    assert tuple(each.source for each in seen) == cluster.host("node1").addresses


@pytest.mark.parametrize("mode", ["snat", "dsr"])
def test_new_http_rule_resets_and_then_filters_node_port_clients(cluster, policies, seen, expose, mode):
    expose(mode)
    world, addresses = cluster.external_host(), cluster.host("node1").addresses + cluster.host("node2").addresses
    with ExitStack() as stack:
        earlier = [stack.enter_context(connect(world, address, 31080)) for address in addresses]
        policies.apply(policy("ingress", PUBLIC, peers={"fromEntities": ["world"]}))
        for connection in earlier:
            with pytest.raises(ConnectionResetError):
                connection.status("/admin")
    for address in addresses:
        assert_filtered(world, address, 31080)
    assert tuple(each.source for each in seen[2:]) == world.addresses


def test_only_traffic_from_local_node_bypasses_http_rules(cluster, policies, server, seen):
    policies.apply(policy("ingress", PUBLIC, peers=ANYBODY))
    for address in server.addresses:
        assert_filtered(cluster.host("node1"), address)
        assert status(cluster.host("node2"), address, "/healthz") == 200


@pytest.mark.parametrize("direction", ["ingress", "egress"])
def test_adding_http_rules_resets_connections_but_removing_does_not(policies, clients, server, seen, expose, direction):
    targets = [(address, PORT) for address in server.addresses] + [(address, 80) for address in expose()]
    with ExitStack() as stack:
        direct = [stack.enter_context(connect(pod, *target)) for pod in clients for target in targets]
        assert {each.status() for each in direct} == {200}
        policies.apply(policy(direction, PUBLIC))
        for connection in direct:
            with pytest.raises(ConnectionResetError):
                connection.status("/admin")
        proxied = [stack.enter_context(connect(pod, *target)) for pod in clients for target in targets]
        assert {each.status() for each in proxied} == {200}
        assert {each.path for each in seen} == {"/public"}
        policies.delete_all()
        assert {each.status("/admin") for each in proxied} == {200}


def test_envoy_learns_a_smaller_mtu_from_a_router(cluster, policies, client, serve):
    world = cluster.external_host()
    serve(world)
    policies.apply(policy("egress", PUBLIC, peers=ANYBODY))
    command = ["ip", "-n", cluster.layout.hub, "link", "set", "to-world", "mtu"]
    subprocess.run([*command, "1300"], check=True)
    try:
        for address in world.addresses:
            with connect(client, address) as connection:  # the response to HEAD fits into the link
                assert connection.status(headers={"X-Padding": "x" * 1330}, method="HEAD") == 200
    finally:
        subprocess.run([*command, "1500"], check=True)
