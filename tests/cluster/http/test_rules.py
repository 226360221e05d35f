"""How HTTP rules combine with other rules, and how they change."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from threading import Event

import pytest

from cilia.contracts.agent import AuditEndpoint, LocalEndpoint
from laboratory.wait import block_until
from tests.cluster.http.web import PORT, PUBLIC, connect, no_failed_request, policy, serving, status
from tests.unit.model.policy import corpus

pytestmark = pytest.mark.cluster
both_directions = pytest.mark.parametrize("direction", ["ingress", "egress"])


@both_directions
def test_http_rule_change_applies_to_next_request_on_open_connection(policies, client, server, seen, direction):
    policies.apply(policy(direction, {"path": "/a"}))
    with connect(client, server.ipv4) as connection:
        for text, expected in (
            (policy(direction, {"path": "/b"}), [403, 200]),
            (policy(direction, {"path": "/a"}, name="second"), [200, 200]),
            (policy(direction, port=1), [200, 403]),
        ):
            policies.apply(text)
            assert [connection.status("/a"), connection.status("/b")] == expected
    assert len({each.port for each in seen}) == 1


def test_allowing_http_path_and_denying_peer_in_one_update_never_exposes_path(cluster, policies, client, server, seen):
    other, done = cluster.pod("node1", "shop", "other", {"app": "other"}), Event()
    denial = {"ingressDeny": [{"fromEndpoints": [{"matchLabels": {"app": "other"}}]}]}
    before = policy("ingress", PUBLIC, {"path": "/old"}, peers={})
    after = policy("ingress", PUBLIC, {"path": "/new"}, peers={}, spec=denial)

    def ask():
        while not done.is_set():
            status(other, server.ipv4, "/new", seconds=0.1)

    policies.apply(before)
    with no_failed_request(client, server), connect(client, server.ipv4) as old, ThreadPoolExecutor() as threads:
        asking = threads.submit(ask)
        try:
            for text, expected in ((after, [403, 200]), (before, [200, 403])) * 4:
                policies.apply(text)
                assert [old.status("/old"), old.status("/new")] == expected
        finally:
            done.set()
        asking.result()
    assert other.ipv4 not in {each.source for each in seen}


@both_directions
def test_l4_allow_and_deny_rules_override_http_rules(policies, client, server, seen, direction):
    policies.apply(policy(direction, PUBLIC) + policy(direction, name="plain"))
    assert status(client, server.ipv4, "/admin") == 200
    policies.apply(policy(direction, name="plain").replace(f'"{direction}": [', f'"{direction}Deny": ['))
    assert status(client, server.ipv4, seconds=0.3) == "dropped"


@both_directions
@pytest.mark.parametrize("node", ["node1", "node2"])
def test_idle_http_client_does_not_hang_after_server_pod_is_deleted(cluster, policies, client, direction, node):
    server = cluster.pod(node, "shop", "web", {"app": "web"})
    policies.apply(policy(direction, PUBLIC))
    with ExitStack() as stack:
        with serving(server):
            first, second = (stack.enter_context(connect(client, each)) for each in server.addresses)
            assert [first.status(), second.status()] == [200, 200]
        cluster.pods.pop().delete()
        block_until(lambda: {status(client, each, "/admin", seconds=0.2) for each in server.addresses} == {"dropped"})
        for connection in (first, second):
            with pytest.raises(ConnectionError):
                connection.status()


def test_http_rules_for_port_ranges_and_any_peer_are_combined(policies, client, server, seen, serve):
    serve(server, PORT + 1)
    ranged = policy("ingress", {"path": "/a"}, ports=[{"port": "8000", "endPort": 8100, "protocol": "TCP"}])
    policies.apply(ranged + policy("ingress", {"path": "/b"}, peers={}, name="anybody"))
    found = [status(client, server.ipv4, path, port=port) for port in (PORT, PORT + 1) for path in ("/a", "/b")]
    assert found == [200, 200, 200, 403]


@pytest.mark.parametrize(
    "mode", [{"annotations": {"cilia.io/audit": "true"}}, {"spec": {"enableDefaultDeny": {"ingress": False}}}]
)
def test_switch_from_http_visibility_to_enforcement_applies_to_open_connection(policies, client, server, seen, mode):
    policies.apply(policy("ingress", PUBLIC, **mode))
    with connect(client, server.ipv4) as connection:
        assert connection.status("/admin") == 200
        policies.apply(policy("ingress", PUBLIC))
        assert connection.status("/admin") == 403


def test_audit_mode_of_one_endpoint_leaves_other_endpoints_enforced(cluster, policies, client, server, seen):
    sibling = cluster.pod("node1", "shop", "sibling", {"app": "client"})
    policies.apply(policy("egress", PUBLIC))
    cluster.agent_call("node1", "endpoint-audit", AuditEndpoint(client.reference, True), LocalEndpoint)
    block_until(lambda: status(client, server.ipv4, "/admin") == 200)
    assert status(sibling, server.ipv4, "/admin") == 403


def test_first_http_request_of_new_identity_or_reused_ip_gets_correct_verdict(cluster, policies, serve):
    guests = {"fromEndpoints": [{"matchLabels": {"app": "guest"}}]}
    policies.apply(policy("ingress", {}) + policy("ingress", PUBLIC, peers=guests, name="guests"))
    addresses = ()
    for number, (app, expected) in enumerate([("client", 200), ("guest", 403)] * 2):
        server = cluster.pod("node2", "shop", f"web{number}", {"app": "web", "version": str(number)})
        serve(server)
        pod = cluster.pod("node1", "shop", f"pod{number}", {"app": app, "version": str(number)}, addresses=addresses)
        assert status(pod, server.ipv4, "/admin") == expected
        addresses = pod.addresses
        cluster.pods.pop().delete()


@pytest.mark.parametrize("node", ["node1", "node2"])
@pytest.mark.parametrize("directions", [["ingress"], ["egress"], ["ingress", "egress"]], ids="+".join)
def test_client_connection_works_on_same_ports_as_envoy_connection(cluster, policies, server, seen, node, directions):
    """Each connection takes the port of the last upstream connection; others collide by chance."""
    client = cluster.pod(node, "shop", "client", {"app": "client"})
    policies.apply("".join(policy(direction, PUBLIC) for direction in directions))
    with ExitStack() as stack:
        connections = {}
        for number in range(300):
            port = seen[-1].port if seen and seen[-1].port not in connections else 40000 + number
            connections[port] = stack.enter_context(connect(client, server.ipv4, source_port=port))
            assert connections[port].status() == 200, number
        for connection in connections.values():
            assert [connection.status("/admin"), connection.status()] == [403, 200]
            connection.close()


GET_PUBLIC = {("GET", "/public"): 200, ("GET", "/public/x"): 403, ("POST", "/public"): 403}
EXAMPLES = {
    "l7/http/simple/l7.yaml": ({"env": "prod"}, {"app": "service"}, 80, GET_PUBLIC),
    "l7/http/http.yaml": ({}, {"app": "myService"}, 80, {("GET", "/path1"): 200, ("PUT", "/path2"): 403}),
    "l7/http/l7_multi.yaml": ({"env": "prod"}, {"app": "other"}, 80, {("POST", "/"): 403}),
    "getting-started/l7-policy.yaml": ({"id": "goodclient"}, {"id": "web-server"}, 8181, GET_PUBLIC),
    "getting-started/cilium_dkr_demo_l7-policy-230817.yaml": ({"id": "app2"}, {"id": "app1"}, 80, GET_PUBLIC),
    "kubernetes/serviceaccount/serviceaccount-policy.yaml": (
        {},
        {},
        80,
        GET_PUBLIC,
    ),
}
WITH_HEADERS = {
    "l7/http/http.yaml": ("/path2", "PUT", {"X-My-Header": "true"}),
    "l7/http/l7_multi.yaml": ("/", "POST", {"Host": "external-service.org"}),
}


@pytest.mark.parametrize("example", EXAMPLES)
def test_cilium_http_example_gives_expected_statuses(cluster, policies, serve, example):
    of_client, of_server, port, expected = EXAMPLES[example]
    policies.apply((corpus.directory() / "cilium-policies" / example).read_text())
    client = cluster.pod("node1", "default", "a", of_client, service_account="luke")
    server = cluster.pod("node2", "default", "b", of_server, service_account="leia")
    serve(server, port)
    with connect(client, server.ipv4, port) as connection:
        assert {(method, path): connection.status(path, method) for method, path in expected} == expected
        assert connection.status(*WITH_HEADERS.get(example, ())) == 200
