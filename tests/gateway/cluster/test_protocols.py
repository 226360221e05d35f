"""Each protocol passes an announced address, under policy, and can be observed and explained."""

import queue
import socket
from types import SimpleNamespace

import pytest

from cilia.cli.localcluster.layout import netns_path
from cilia.contracts.services import SERVICES
from laboratory.programs.envoy import grpcurl_path
from laboratory.wait import block_until
from tests.cluster.http.test_programs import run
from tests.cluster.http.web import PUBLIC, SECONDS, policy, status
from tests.gateway.cluster.site import ADDRESSES, HOST, IPV4
from tests.proxy.resources.test_programs import PROTO, grpc_server

pytestmark = pytest.mark.cluster

INGRESS = """
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: second, namespace: shop}
spec:
  ingressClassName: cilium
  rules:
  - host: shop.test
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {name: http}}}}]}
"""
FROM_EDGE = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: from-edge, namespace: shop}
spec:
  podSelector: {}
  ingress: [{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: edge}}}]}]
"""
GATEWAYS = {"fromEntities": ["ingress"]}


def test_backend_gets_the_real_client_in_x_forwarded_for_in_both_families(site):
    for address, client in zip(ADDRESSES, site.world.addresses, strict=True):
        assert site.get(address=address) == 200
        assert {key.lower(): value for key, value in site.seen[-1].headers.items()}["x-forwarded-for"] == client
        assert site.get("other.test", address=address) == 404


@pytest.mark.parametrize("address", ADDRESSES)
def test_gateway_forwards_https_tcp_and_udp(site, address):
    assert site.fetch_certificate(address)
    assert status(site.world, address, port=7000) == 200
    kind = socket.SOCK_DGRAM
    with site.web.listen(5300, kind) as server, site.world.open_socket(kind, to=address) as client:
        server.settimeout(SECONDS)
        client.settimeout(SECONDS)
        client.connect((address, 5300))
        client.send(b"ping")
        server.sendto(*server.recvfrom(100))
        assert client.recv(100) == b"ping"


def test_gateway_forwards_only_the_routed_grpc_method(site, tmp_path):
    (tmp_path / "echo.proto").write_text(PROTO)
    grpcurl = (grpcurl_path(), "-v", "-import-path", tmp_path, "-proto", "echo.proto", "-authority", "grpc.test")
    with grpc_server(SimpleNamespace(server=netns_path(site.web.network)), 9000, gate := queue.Queue()):
        for target in (("-plaintext", f"{IPV4}:80"), ("-insecure", f"{IPV4}:443")):
            gate.put(True)
            assert "farewell: bye" in run(site.world, *grpcurl, "-d", "{}", *target, "Echo/Chat")
            assert "Unimplemented" in run(site.world, *grpcurl, "-d", "{}", *target, "Echo/Admin")


def test_observe_shows_a_gateway_request_with_its_client_and_route(site):
    assert site.get(path="/observed") == 200
    shown = block_until(lambda: site.cilia("observe", "--last", "5", "--http-path", "/observed").strip())
    assert site.world.ipv4 in shown
    assert "shop/storefront" in shown


def test_http_rule_of_a_backend_applies_to_a_gateway_as_explain_says(site):
    with site.applied(policy("ingress", PUBLIC, peers=GATEWAYS)):
        for path, code, verdict in (("/public", 200, "ALLOWED"), ("/admin", 403, "DENIED")):
            assert site.get(path=path) == code
            explained = site.attempt("gateway", "explain", f"http://{HOST}{path}")
            assert all(each in explained.stdout for each in ("shop/storefront", "shop/web", verdict)), explained


def test_pods_and_nodes_reach_the_address_of_a_gateway(site):
    for client in (site.web, *(site.cluster.host(each.name) for each in site.cluster.state.nodes)):
        assert [site.get(address=each, client=client) for each in ADDRESSES] == [200, 200], client.name


def test_policy_tells_an_ingress_from_a_gateway_and_deletion_removes_its_replicas(site):
    name = "shop/cilium-ingress-second"
    with site.applied(INGRESS):
        address = site.services.read(SERVICES)[name].balancer_ips[0]
        assert (site.get(address=address), len(site.replicas(name))) == (200, 2)
        with site.applied(FROM_EDGE):
            assert site.get() == 200
            assert site.get(address=address, seconds=2) in ("dropped", 503)
            with site.applied(policy("ingress", peers=GATEWAYS)):
                assert (site.get(), site.get(address=address)) == (200, 200)
    block_until(lambda: not site.replicas(name))
    block_until(lambda: "cilium-ingress" not in site.cilia("endpoint", "list", "-A"))
    assert name not in site.services.read(SERVICES)
