"""Tests that a DNS-based policy generated from recorded traffic allows exactly that traffic."""

from contextlib import closing

import pytest

from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.demo.names import HTTPS, connect, look_up, serve_names
from laboratory.policies import Policies
from laboratory.pool import Configuration
from laboratory.wait import block_until
from tests.cluster.test_recorded_flows import ask

pytestmark = pytest.mark.cluster

CLUSTER_CONFIG = Configuration(external_host=True)
API, OTHER, SERVICE = "api.example.test", "other.example.test", "dns.named.svc.cluster.local"
EXPANSION = f"{API}.named.svc.cluster.local"
DNS_SERVICE = """
apiVersion: v1
kind: Service
metadata: {name: dns, namespace: named}
spec: {selector: {app: dns}, ports: [{port: 53, protocol: UDP}]}
"""


def is_recorded(policies: Policies) -> bool:
    flows = ask(policies, "flows", "--dns", "--namespace", "named")
    queries = {(each["query"], each["is_nxdomain"]) for each in flows}
    has_name = any(API in each["destination"]["names"] for each in flows)
    return has_name and queries >= {(EXPANSION, True), (API, False), (SERVICE, False)}


def learnt(policies: Policies, pod: str) -> list[tuple[str, bool]]:
    records = ask(policies, "fqdn", "list", "--pod", pod, "-p", "*.example.test")
    return [(each["address"], each["counts_for_policy"]) for each in records]


async def test_generated_fqdn_policy_allows_only_observed_dns_names(cluster: LocalCluster, policies: Policies) -> None:
    web, replica = (cluster.pod("node1", "named", name, {"app": "web"}) for name in ("web", "replica"))
    server, world = cluster.pod("node2", "named", "dns", {"app": "dns"}), cluster.external_host()
    ask(policies, "service", "apply", "-f", "-", "--wait", text=DNS_SERVICE)
    resolver = ask(policies, "service", "get", "named/dns")["cluster_ips"][0]
    answers = {EXPANSION: "NXDOMAIN", API: world.ipv4, SERVICE: resolver}
    with world.listen(HTTPS), closing(serve_names(server, {API: world.ipv4, OTHER: world.ipv4, SERVICE: resolver})):
        assert {name: await look_up(web, resolver, name) for name in answers} == answers
        assert await connect(web, world.ipv4) == "connected"
        assert learnt(policies, web.name) == [(world.ipv4, False)]
        block_until(lambda: is_recorded(policies))

        generated = policies.cilia("policy", "generate", "--from-flows", "--namespace", "named")
        assert generated.returncode == 0, generated.stderr
        assert world.ipv4 not in generated.stdout
        assert EXPANSION not in generated.stdout
        assert not ask(policies, "policy", "diff", "-f", "-", text=generated.stdout)["newly_denied"]
        policies.apply(generated.stdout)

        assert await look_up(replica, resolver, OTHER) == "NXDOMAIN"
        assert await connect(replica, world.ipv4) == "dropped"
        assert {name: await look_up(replica, resolver, name) for name in answers} == answers
        assert await connect(replica, world.ipv4) == "connected"
        assert await connect(web, world.ipv4) == "connected", "the policy adopts its earlier lookup"
    assert learnt(policies, replica.name) == [(world.ipv4, True)]
    assert ask(policies, "policy", "explain", replica.name, world.ipv4, "443")["allowed"]
    assert ask(policies, "policy", "explain", web.name, world.ipv4, "443")["allowed"]
    assert not ask(policies, "policy", "explain", web.name, resolver, "--query", OTHER)["allowed"]
    assert API in policies.cilia("policy", "get", "--endpoint", web.name).stdout
