"""Edits that only allow more keep every connection, which then has exactly the new rules."""

import ssl
from contextlib import ExitStack

import pytest

from tests.cluster.http.test_streams import both_directions, event_streams, server
from tests.cluster.http.test_tls import BACK, NAME, OTHER, tls
from tests.cluster.http.web import PORT, PUBLIC, connect, no_failed_request, policy
from tests.cluster.resolvers.site import Site, address
from tests.proxy.resources.peers import read_until
from tests.proxy.supervisor.test_streams import flowing

__all__ = ["server", "tls"]
pytestmark = pytest.mark.cluster


def more_peers(direction):
    selectors = [{"matchLabels": {"app": each}} for each in ("client", "web", "other")]
    return {"fromEndpoints" if direction == "ingress" else "toEndpoints": selectors}


@both_directions
def test_http_streams_survive_policy_edits_that_only_allow_more(policies, client, server, direction):
    peers, ports = more_peers(direction), [{"port": "8000", "endPort": 8100, "protocol": "TCP"}]
    policies.apply(policy(direction, PUBLIC))
    with event_streams(client, server) as start:
        streams, silent = start("/public"), start("/public")
        for text in (
            policy(direction, PUBLIC, peers=peers),
            policy(direction, PUBLIC, peers=peers, ports=ports),
            policy(direction, PUBLIC, peers={}, name="second"),
            policy(direction),
            policy(direction, name="second"),
        ):
            streams += start("/public")
            policies.apply(text)
            assert all(flowing(*streams)), text
        assert all(flowing(*silent))
        policies.apply(policy(direction, {"path": "/a"}) + policy(direction, name="second", port=1))
        assert not any(flowing(*streams))


def test_no_http_request_fails_when_pods_gain_labels_that_no_policy_uses(policies, client, server, seen):
    policies.apply(policy("ingress", PUBLIC) + policy("egress", PUBLIC))
    with no_failed_request(client, server):
        for pod in "shop/web", "shop/client":
            for label in "team=a", "--namespace-label=stage=b", "team-":
                run = policies.cilia("endpoint", "label", pod, label)
                assert run.returncode == 0, run.stderr
        policies.apply("".join(policy(each, PUBLIC, peers=more_peers(each)) for each in ("ingress", "egress")))


@both_directions
def test_no_allowed_http_request_fails_when_another_policys_rule_is_removed(policies, client, server, seen, direction):
    policies.apply(policy(direction, PUBLIC))
    with ExitStack() as stack:
        for _ in range(4):
            stack.enter_context(no_failed_request(client, server))
        for port in (PORT, 1) * 3:
            policies.apply(policy(direction, {"path": "/b"}, peers=more_peers(direction), name="second", port=port))


def test_http_rule_for_one_peer_applies_to_its_open_connection_only(cluster, policies, client, server, seen):
    other = cluster.pod("node1", "shop", "other", {"app": "other"})
    policies.apply(policy("ingress", PUBLIC, peers={}))
    with connect(client, server.ipv4) as first, connect(other, server.ipv4) as second:
        for port, expected in (PORT, [200, 403]), (1, [403, 403]):
            policies.apply(policy("ingress", {"path": "/admin"}, name="second", port=port))
            assert [first.status("/admin"), second.status("/admin")] == expected


@both_directions
def test_tls_connection_survives_policy_edits_while_server_name_is_allowed(
    policies, client, server, serve, tls, direction
):
    serve(server, tls=tls)
    policies.apply(policy(direction, serverNames=[NAME]))
    context = ssl.create_default_context(cadata=BACK["tls.crt"].decode())
    with connect(client, server.ipv6) as connection:
        connection.sock = context.wrap_socket(connection.sock, server_hostname=NAME)
        for names in [NAME, OTHER], ["*.test"], [NAME]:
            policies.apply(policy(direction, serverNames=names))
            assert connection.status() == 200
        policies.apply(policy(direction, serverNames=[OTHER]))
        with pytest.raises((ConnectionError, ssl.SSLError)):
            connection.status()


def test_newly_denied_http_response_is_not_delivered_during_envoy_listener_change(policies, client, server):
    policies.apply(policy("ingress", {}))
    with event_streams(client, server) as start:
        streams = start("/admin")
        policies.apply(policy("ingress", PUBLIC, peers={}))
        for sender, receiver in streams:
            sender.sendall(b"~")
            sender.close()
            assert read_until(receiver, b"~") == b""


def test_connection_survives_policy_edits_while_dns_name_is_allowed(cluster, client, serve, tmp_path):
    def allow(*names):
        site.policies.apply(policy("egress", PUBLIC, peers={"toFQDNs": [{"matchName": each} for each in names]}))

    dns = {"ports": [{"port": "53", "protocol": "ANY"}], "rules": {"dns": [{"matchPattern": "*"}]}}
    with Site(cluster, tmp_path) as site:
        site.serve(hosts={NAME: [address(1)]})
        serve(site.world)
        site.policies.apply(policy("egress", name="dns", peers={"toEntities": ["cluster"]}, **dns))
        allow(NAME)
        with connect(client, site.open_resolver(pod=client)(NAME)) as connection:
            for names in [NAME], [NAME, OTHER], [NAME]:
                allow(*names)
                assert [connection.status(), connection.status("/admin")] == [200, 403]
            allow(OTHER)
            with pytest.raises(ConnectionError):
                connection.status()
