"""A pod's Admin Deny and egressDeny hold for the backends of a gateway."""

import json
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from threading import Event

import pytest

from laboratory.faults.etcd_backups import restore_snapshot
from laboratory.wait import block_until
from tests.cluster.http.web import serving, status
from tests.gateway.cluster.site import ADDRESSES, HOST, IPV4
from tests.gateway.cluster.test_policy import check, policy

pytestmark = pytest.mark.cluster

ADMIN_DENY = """
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: guests}
spec:
  tier: Admin
  priority: 1
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {role: guest}}}}
  egress: [{action: Deny, to: [{namespaces: {matchLabels: {kubernetes.io/metadata.name: shop}}}]}]
"""
BLOG = """
apiVersion: v1
kind: Service
metadata: {name: blog, namespace: %(namespace)s}
spec: {selector: {app: blog}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: blog, namespace: %(namespace)s}
spec:
  parentRefs: [{name: main, namespace: edge}]
  hostnames: [blog.test]
  rules: [{backendRefs: [{name: blog, port: 80}]}]
"""


@pytest.fixture
def pod(site):
    with ExitStack() as stack:

        def create(node, namespace, name, **labels):
            stack.callback((made := site.cluster.pod(node, namespace, name, labels)).delete)
            return made

        yield create


@pytest.fixture
def guest(site, pod):
    site.settle()
    return pod("node1", "visitors", "guest", role="guest")


@contextmanager
def always_denied(site, client, host=HOST):
    """Send requests during the block, of which none may succeed."""
    done = Event()

    def ask():
        seen = set()
        while not done.wait(0.002):
            seen.add(site.get(host, client=client, seconds=1))
        return seen

    with ThreadPoolExecutor() as threads:
        asking = threads.submit(ask)
        try:
            yield
        finally:
            done.set()
    assert 200 not in asking.result()
    assert site.get(host, client=client) == 403


def test_admin_deny_closes_only_the_denied_routes_of_a_shared_gateway(site, pod, guest):
    blog = pod("node3", "press", "blog", app="blog")
    with serving(blog), site.applied(BLOG % {"namespace": "press"}):
        with site.no_failed_request(), site.applied(ADMIN_DENY):
            assert [site.get(address=each, client=guest) for each in ADDRESSES] == [403, 403]
            assert [status(guest, each, port=7000) for each in ADDRESSES] == ["reset", "reset"]
            assert [site.get("blog.test", client=guest), status(blog, IPV4, port=7000)] == [200, 200]
            check(site, 403, "/denied", client=guest)
            check(site, 200, client=blog)
            explained = site.attempt("gateway", "explain", HOST, "--from", "visitors/guest").stdout
            assert "denied to the client by ClusterNetworkPolicy/guests spec.egress[0]" in explained
            shown = block_until(
                lambda: site.cilia("observe", "--last", "5", "--http-path", "/denied", "--verdict", "DROPPED")
            )
            assert "visitors/guest" in shown
            site.cilia("status", "--strict", "--wait")
        check(site, 200, client=guest)


def test_diff_names_the_clients_that_a_denial_may_cost_a_route(site, guest):
    def find_uncertain():
        found = json.loads(site.attempt("policy", "diff", "-f", "-", "-o", "json", text=ADMIN_DENY).stdout)
        return {(each["source"], each["uncertainty"]) for each in found["uncertain"]}

    assert [site.get(client=guest), site.get(client=site.web)] == [200, 200]
    found = block_until(find_uncertain)
    assert all(source.startswith("visitors/") for source, _ in found)
    assert all("the gateway denies its requests for" in text and "shop/web" in text for _, text in found)


def test_egress_deny_holds_from_the_first_request_of_new_and_relabelled_pods(site, pod, guest):
    rules = {"egress": [{"toEntities": ["all"]}], "egressDeny": [{"toEndpoints": [{"matchLabels": {"app": "web"}}]}]}
    with site.applied(policy("guests", "", {"matchLabels": {"role": "guest"}}, **rules)):
        for number, node in enumerate(site.cluster.state.nodes):
            for name, labels in (("same", {}), ("new", {"app": f"a{number}"})):
                new = pod(node.name, "visitors", f"{name}{number}", role="guest", **labels)
                assert site.get(client=new) == 403
        with always_denied(site, guest):
            guest.relabel({"role": "guest", "app": "other"})
        guest.relabel({"role": "staff"})
        block_until(lambda: site.get(client=guest) == 200)
        guest.relabel({"role": "guest"})
        assert site.get(client=guest) == 403


def test_new_route_and_new_backend_are_never_open_to_a_denied_client(site, pod, guest):
    blog = pod("node3", "shop", "blog", app="starting")
    with serving(blog) as seen, site.applied(ADMIN_DENY), ExitStack() as stack:
        with always_denied(site, guest, "blog.test"):
            stack.enter_context(site.applied(BLOG % {"namespace": "shop"}))
            blog.relabel({"app": "blog"})
            block_until(lambda: site.get("blog.test") == 200)
        stack.close()
        with always_denied(site, guest, "blog.test"):
            stack.enter_context(site.applied(BLOG % {"namespace": "shop"}))
            assert site.get("blog.test") == 200
        assert len(seen) == 2


def test_frozen_replica_is_named_by_wait_and_gets_no_request_of_a_new_denied_pod(site, pod, guest):
    frozen = site.replicas()[0]
    (row,) = (
        each
        for each in json.loads(site.cilia("endpoint", "list", "-A", "-o", "json"))
        if "gateway" in each["name"] and each["node"] == frozen.node
    )
    other = next(each.name for each in site.cluster.state.nodes if each.name != frozen.node)
    os.kill(frozen.supervisor, signal.SIGSTOP)
    try:
        waited = site.attempt("apply", "-f", "-", "--wait", "--timeout", "8s", text=ADMIN_DENY)
        new = pod(other, "visitors", "late", role="guest")
        assert site.get(address=row["ipv4"], client=new, seconds=1) == "dropped"
    finally:
        os.kill(frozen.supervisor, signal.SIGCONT)
    with site.applied(ADMIN_DENY):
        assert waited.returncode
        assert f"{frozen.node}: gateway edge/cilium-gateway-main: its replica" in waited.stdout + waited.stderr
        assert site.get(address=row["ipv4"], client=guest) == 403
        block_until(lambda: site.get(address=row["ipv4"], client=new, seconds=1) == 403)


def test_denial_survives_restarts_without_the_policy_component_and_a_restore(site, guest, tmp_path):
    stopped = [name for name in site.cluster.state.processes if name.startswith("service/policy")]
    with site.applied(ADMIN_DENY), always_denied(site, guest):
        site.cilia("backup", "--file", str(backup := tmp_path / "backup.db"))
        for name in stopped:
            site.cluster.kill(name)
        try:
            for replica in site.replicas():
                site.cluster.kill(f"agent/{replica.node}")
                os.kill(replica.supervisor, signal.SIGKILL)
                site.cluster.start(f"agent/{replica.node}", wait=False)
            block_until(lambda: site.attempt("status").stdout.count("may lack changes of policy") == 2)
            block_until(lambda: site.get(client=guest, seconds=1) == 403)
        finally:
            site.cluster.restart_gently(stopped, print)
        restore_snapshot(site.cluster, backup)
        site.cilia("status", "--wait", "--timeout", "90s")
        site.settle()
