"""ClusterNetworkPolicy on real traffic, with DNS names, HTTP rules, Hubble and a restore."""

import json
import os
from contextlib import closing

import pytest

from cilia.cli.localcluster.demo.names import look_up, serve_names
from laboratory.cluster import LocalCluster
from laboratory.cluster_policies import ALL_ADDRESSES, ALL_PODS, KIND, cluster_policy, egress, ingress, pods, port
from laboratory.faults.etcd_backups import restore_snapshot, save_snapshot
from laboratory.wait import block_until
from tests.cluster.http.web import PORT, PUBLIC, assert_filtered, policy, status
from tests.cluster.hubble.conftest import hubble

__all__ = ["hubble"]
pytestmark = pytest.mark.cluster
ACCEPTED, OTHER, UNTRUSTED = "a.api.example.test", "example.test", "early.test"


@pytest.fixture(scope="module")
def shared_cluster(envoy):
    settings = {"proxy-envoy": str(envoy)}
    cluster = LocalCluster.up(
        f"tiers-{os.getpid()}", nodes=2, secure=True, external_host=True, hubble={}, agent_settings=settings, forks=True
    )
    try:
        yield cluster
    finally:
        cluster.down()


def guard(*rules):
    return json.dumps(cluster_policy("guard", *rules))


def is_dropped(client, address):
    return status(client, address, seconds=0.5) == "dropped"


async def test_domain_names_are_accepted_before_a_denial_of_all_addresses(cluster, policies, client, server, serve):
    serve(world := cluster.external_host())
    by_name = egress("Accept", {"domainNames": ["*.example.test"]})
    policies.apply(
        guard(egress("Pass", ALL_PODS), egress("Accept", {"domainNames": [UNTRUSTED]}), egress("Deny", ALL_ADDRESSES))
    )
    with closing(serve_names(server, dict.fromkeys((ACCEPTED, OTHER, UNTRUSTED), world.ipv4))):
        assert await look_up(client, server.ipv4, UNTRUSTED) == world.ipv4
        assert is_dropped(client, world.ipv4)
        resolver = egress(
            "Accept", {"namespaces": {"matchLabels": {"kubernetes.io/metadata.name": "shop"}}}, port(53, "udp")
        )
        policies.apply(guard(resolver, by_name, egress("Deny", ALL_ADDRESSES)))
        assert await look_up(client, server.ipv4, OTHER) == world.ipv4
        assert is_dropped(client, world.ipv4)
        assert await look_up(client, server.ipv4, ACCEPTED) == world.ipv4
    assert status(client, world.ipv4) == 200
    assert ": ALLOWED" in policies.cilia("policy", "explain", client.name, world.ipv4, str(PORT)).stdout
    policies.apply(guard(egress("Deny", {"networks": [f"{world.ipv4}/32"]}), by_name))
    assert is_dropped(client, world.ipv4)


def test_denied_network_holds_only_in_its_address_family(policies, client, server, seen):
    for prefix, denied, other in (("10.0.0.0/8", server.ipv4, server.ipv6), ("::/0", server.ipv6, server.ipv4)):
        policies.apply(guard(egress("Deny", {"networks": [prefix]})))
        assert (is_dropped(client, denied), status(client, other)) == (True, 200)


def test_admin_accept_lifts_http_rules_and_pass_keeps_them(policies, client, server, seen):
    policies.apply(guard(ingress("Pass", pods("client")), ingress("Deny", ALL_PODS)))
    policies.apply(policy("ingress", PUBLIC))
    assert_filtered(client, server.ipv4)
    policies.apply(guard(ingress("Accept", pods("client"))))
    assert [status(client, each, "/admin") for each in server.addresses] == [200, 200]
    assert f"{KIND}/guard" in policies.cilia("policy", "apply", "-f", "-", text=policy("ingress", PUBLIC)).stderr


async def test_denial_is_named_in_flows_and_returns_with_a_backup(
    cluster, policies, hubble, client, server, seen, tmp_path
):
    policies.apply(guard(ingress("Deny", pods("client"))))
    assert is_dropped(client, server.ipv6)
    flows = await hubble.flows(number=100, whitelist=[{"destination_ip": [server.ipv6], "verdict": ["DROPPED"]}])
    named = {(each["kind"], each["name"]) for flow in flows for each in flow.get("ingress_denied_by", ())}
    assert named == {(KIND, "guard")}
    save_snapshot(cluster, tmp_path / "backup.db")
    policies.delete("guard")
    assert status(client, server.ipv4) == 200
    restore_snapshot(cluster, tmp_path / "backup.db")
    block_until(lambda: "guard" in policies.cilia("policy", "list").stdout and is_dropped(client, server.ipv4))
