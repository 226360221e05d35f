"""``--wait`` covers what a change depends on, names what is missing, and ignores the rest."""

import json
import re

import pytest

from laboratory.balancing.manifests import service
from laboratory.certificates import secret_manifest, self_signed
from laboratory.dns.manifests import by_name
from tests.cluster.helper_processes import dns_supervisor, frozen_processes, proxy_supervisor
from tests.cluster.http.web import PUBLIC, policy, status

pytestmark = pytest.mark.cluster
ALTERS_CLUSTER = True
LIFTS_RULES = """
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: lifts-rules}
spec:
  endpointSelector: {matchLabels: {role: client}}
  enableDefaultDeny: {egress: false}
  egress:
  - toEndpoints: [{}]
    toPorts:
    - {ports: [{port: "5300", protocol: ANY}], rules: {dns: [{matchPattern: "*"}]}}
    - {ports: [{port: "8000", protocol: TCP}], rules: {http: [{}]}}
"""


def stuck(policies, text, seconds=4):
    """Apply objects that cannot work yet, and return the reasons that ``--wait`` ends with."""
    run = policies.cilia("apply", "-f", "-", "--wait", f"--timeout={seconds}", text=text)
    assert run.returncode == 3, run.stderr
    return run.stderr.partition("is NOT in effect yet")[2]


def apply(policies, text, verb="apply"):
    run = policies.cilia(verb, "-f", "-", "--wait", "--timeout=30", text=text)
    assert run.returncode == 0, run.stderr


def test_unusable_secret_blocks_only_the_waits_that_need_it(cluster, policies, client, server):
    def store(items):
        return policies.cilia(
            "secret", "apply", "--wait", "-f", "-", text=json.dumps(secret_manifest("shop/tls", items))
        )

    needy = policy("ingress", PUBLIC, name="tls", port=443, terminatingTLS={"secret": {"name": "tls"}})
    assert policies.cilia("apply", "-f", "-", text=needy).returncode == 0
    without_keys = policies.cilia("policy", "wait", "--timeout=3")
    assert (without_keys.returncode, "secret shop/tls is missing" in without_keys.stderr) == (3, True)
    apply(policies, policy("ingress", PUBLIC))
    cluster.pod("node2", "shop", "web-2", {"app": "web"})
    assert "secret shop/tls is missing" in stuck(policies, needy)
    for items, reason in (
        ({"a": b"b"}, "has no item tls.crt"),
        (self_signed("a.test", days=-1), "expired certificate"),
    ):
        run = store(items)
        assert (run.returncode, reason in run.stderr) == (3, True), run.stderr
    assert store(self_signed("a.test")).returncode == 0
    apply(policies, needy)
    assert policies.cilia("secret", "delete", "shop/tls", "--wait").returncode == 0


def test_frozen_proxy_blocks_only_the_waits_for_its_pods(cluster, policies, client, server):
    apply(policies, policy("ingress", PUBLIC))
    with frozen_processes(proxy_supervisor(cluster, "node2")):
        assert "cilia-proxy does not respond" in stuck(policies, policy("ingress", {"path": "/new"}), 15)
        cluster.pod("node2", "shop", "client-2", {"app": "client"})
        apply(policies, policy("egress"))


def test_wait_for_a_dns_rule_covers_the_dns_proxy(cluster, policies, client):
    cluster.pod("node1", "default", "crawler", {"app": "crawler"})
    rule = by_name(["a.test"], app="crawler", server={"toEntities": ["all"]})
    apply(policies, rule)
    with frozen_processes(dns_supervisor(cluster, "node1")):
        assert "node1: DNS rules need cilia-dns" in stuck(policies, rule)
        apply(policies, policy("egress"))


def test_wait_for_a_service_covers_to_services_rules(cluster, policies, client, server, seen):
    def listing(*addresses):
        return json.dumps(service(type="ClusterIP", selector=None, backends=addresses))

    apply(policies, policy("egress", peers={"toServices": [{"k8sService": {"serviceName": "web"}}]}))
    for component, address in (("policy", "198.51.100.1"), ("identity", "198.51.100.2")):
        cluster.freeze(f"service/{component}-1")
        try:
            assert re.search(f"toServices rules: .*{component}", stuck(policies, listing(address)))
        finally:
            cluster.thaw(f"service/{component}-1")
        apply(policies, listing(address))
    apply(policies, text := listing(server.ipv4, cluster.host("node2").ipv4))
    assert status(client, server.ipv4) == 200
    apply(policies, text, "delete")
    assert status(client, server.ipv4, seconds=0.5) != 200


def test_connectivity_test_checks_dns_rules_and_http_rules(policies):
    def run_test():
        run = policies.cilia("connectivity", "test", "-o", "json")
        assert run.stdout, run.stderr
        return [row for row in json.loads(run.stdout) if row["request"]]

    rows = run_test()
    assert not [row for row in rows if row["problem"]]
    assert {row["service"] for row in rows} == {"5300/UDP", "5300/TCP", "8000/TCP"}
    apply(policies, LIFTS_RULES)
    failed = [row for row in run_test() if row["problem"]]
    assert {(row["step"], row["problem"]) for row in failed} == {
        (step, "should be denied, but passes") for step in ("DNS rules", "HTTP rules")
    }
