"""A pod's whole egress policy holds for the backends of a gateway, and `explain` agrees."""

from contextlib import ExitStack

import pytest

from cilia.contracts.services import SERVICES
from laboratory.faults.etcd_backups import restore_snapshot
from laboratory.wait import block_until
from tests.cluster.http.web import PORT, connect, serving, status
from tests.gateway.cluster.site import ADDRESSES, GATEWAY, HOST, IPV4
from tests.gateway.cluster.test_denials import BLOG, always_denied
from tests.gateway.cluster.test_denials import pod as pod
from tests.gateway.cluster.test_policy import check, policy

pytestmark = pytest.mark.cluster

OUTSIDE = """
apiVersion: v1
kind: Service
metadata: {name: outside, namespace: edge}
spec: {ports: [{name: http, port: 80}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: outside, namespace: edge, labels: {kubernetes.io/service-name: outside}}
addressType: IPv4
ports: [{name: http, port: 8080}]
endpoints: [{addresses: [%s]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: outside, namespace: edge}
spec:
  parentRefs: [{name: main}]
  hostnames: [outside.test]
  rules: [{backendRefs: [{name: outside, port: 80}]}]
---
"""
INGRESS = """
apiVersion: v1
kind: Service
metadata: {name: echo-%(name)s, namespace: test}
spec: {selector: {name: echo-%(name)s}, ports: [{name: http, port: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: %(name)s
  namespace: test
  annotations: {ingress.cilium.io/loadbalancer-mode: dedicated, ingress.cilium.io/service-type: NodePort}
spec:
  ingressClassName: cilium
  rules: [{http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: echo-%(name)s, port: {number: 8080}}}}]}}]
---
"""
WEB = {"toEndpoints": [{"matchLabels": {"app": "web", "io.kubernetes.pod.namespace": "shop"}}]}
BLOG_POD = {"toEndpoints": [{"matchLabels": {"app": "blog", "io.kubernetes.pod.namespace": "press"}}]}
HOSTS = "blog.test", HOST, "outside.test"


def of_guests(*egress):
    return policy("guests", "", {"matchLabels": {"role": "guest"}}, egress=egress)


def test_own_namespace_only_opens_nothing_else_behind_the_namespaces_gateway(site, pod):
    def check_all(*egress):
        site.apply(policy("own", "edge", {}, egress=[{"toEndpoints": [{}]}, *egress]))
        found = [site.get(each, client=client) for each in HOSTS]
        for host, code in zip(HOSTS, found, strict=True):
            site.cilia(
                "gateway", "explain", host, "--from", "edge/job", "--expect", "denied" if code == 403 else "allowed"
            )
        return *found, status(client, IPV4, port=7000)

    site.settle()
    blog, client = pod("node3", "edge", "blog", app="blog"), pod("node1", "edge", "job", app="job")
    routes = OUTSIDE % site.world.ipv4 + BLOG % {"namespace": "edge"}
    with serving(blog), serving(site.world), site.applied(routes), site.applied(policy("own", "edge", {}, egress=[{}])):
        assert check_all() == (200, 403, 403, "reset")
        assert site.get(client=pod("node2", "edge", "new", app="new")) == 403
        assert check_all({"toCIDR": [f"{site.world.ipv4}/32"]}) == (200, 403, 200, "reset")
        named = {"toEntities": ["ingress"], "toPorts": [{"ports": [{"port": "80", "protocol": "TCP"}]}]}
        assert check_all(named) == (200, 200, 200, "reset")


def test_rule_for_a_backend_suffices_and_its_streams_end_with_it(site, pod):
    site.settle()
    blog, guest = pod("node3", "press", "blog", app="blog"), pod("node1", "visitors", "guest", role="guest")
    with serving(blog), site.applied(BLOG % {"namespace": "press"}), site.applied(of_guests({})):
        check(site, "dropped", client=guest)
        with always_denied(site, guest, "blog.test"):
            site.apply(of_guests(WEB))
        assert [site.get(address=each, client=guest) for each in ADDRESSES] == [200, 200]
        check(site, 200, client=guest)
        assert "derived from routes" in site.cilia("policy", "blame", "visitors/guest", GATEWAY, "80/TCP")
        new = pod("node2", "visitors", "new", role="guest", app="new")
        assert [site.get("blog.test", client=new, seconds=0.9), site.get(client=new, seconds=0.9)] == [403, 200]
        words = "observe", "--last", "100", "--from-pod", "visitors/new", "-o", "json"
        block_until(lambda: "GatewayAdmission" in site.cilia(*words))
        with connect(guest, IPV4, 7000) as stream, connect(site.world, IPV4, 7000) as other:
            site.apply(of_guests(WEB, BLOG_POD))
            assert [stream.status(), other.status()] == [200, 200]
            site.apply(of_guests(BLOG_POD))
            assert other.status() == 200
            with pytest.raises(ConnectionError):
                stream.status()
        check(site, 403, client=guest)
        site.cilia("status", "--strict", "--wait")


def test_clients_reach_only_the_ingress_whose_backend_their_rule_allows(site, pod):
    """Cilium's connectivity test pod-to-ingress-service-deny-source-egress-other-node."""
    names = {"same-node": "node1", "other-node": "node2"}
    rule = {"toEndpoints": [{"matchLabels": {"name": "echo-same-node"}}]}
    with ExitStack() as stack:
        for name, node in names.items():
            stack.callback((echo := site.cluster.pod(node, "test", name, {"name": f"echo-{name}"})).delete)
            stack.enter_context(serving(echo, PORT))
        clients = [pod(node, "test", f"client-{node}", kind="client") for node in names.values()]
        stack.enter_context(site.applied("".join(INGRESS % {"name": each} for each in names)))
        services = [site.services.read(SERVICES)[f"test/cilium-ingress-{each}"] for each in names]
        same, other = ([(client, address) for client in clients for address in each.cluster_ips] for each in services)
        block_until(lambda: all(status(*each, port=80, seconds=1) == 200 for each in (*same, *other)))
        stack.enter_context(site.applied(policy("clients", "test", {"matchLabels": {"kind": "client"}}, egress=[rule])))
        assert {status(*each, port=80) for each in same} == {200}
        assert {status(*each, port=80, seconds=1) for each in other} == {"dropped"}


def test_admission_and_its_denials_survive_a_restart_of_the_policy_component_and_a_restore(site, pod, tmp_path):
    site.settle()
    blog, guest = pod("node3", "press", "blog", app="blog"), pod("node1", "visitors", "guest", role="guest")
    policies = [name for name in site.cluster.state.processes if name.startswith("service/policy")]
    with serving(blog), site.applied(BLOG % {"namespace": "press"}), site.applied(of_guests(WEB)):
        with always_denied(site, guest, "blog.test"):
            site.cilia("backup", "--file", str(backup := tmp_path / "backup.db"))
            for name in policies:
                site.cluster.kill(name)
            try:
                assert site.get(client=guest) == 200
            finally:
                site.cluster.restart_gently(policies, print)
            assert site.get(client=guest) == 200
            restore_snapshot(site.cluster, backup)
            site.cilia("status", "--wait", "--timeout", "90s")
            site.settle()
        assert site.get(client=guest) == 200
