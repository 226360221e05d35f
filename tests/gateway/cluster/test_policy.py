"""Policies that select a gateway, and those of its clients. `explain` agrees with the traffic."""

import json

import pytest

from tests.cluster.http.web import PORT, PUBLIC
from tests.gateway.cluster.site import HOST

pytestmark = pytest.mark.cluster

GATEWAYS = {"matchExpressions": [{"key": "reserved:ingress", "operator": "Exists"}]}


def policy(name, namespace, selector, **rules):
    kind = "CiliumNetworkPolicy" if namespace else "CiliumClusterwideNetworkPolicy"
    metadata = {"name": name} | ({"namespace": namespace} if namespace else {})
    spec = {"endpointSelector": selector, **rules}
    return json.dumps({"apiVersion": "cilium.io/v2", "kind": kind, "metadata": metadata, "spec": spec})


def check(site, expected, path="/", *, client=None):
    assert site.get(path=path, client=client, **({"seconds": 1} if expected == "dropped" else {})) == expected
    verdict = "allowed" if expected == 200 else "denied"
    site.cilia("gateway", "explain", HOST + path, "--from", (client or site.world).ipv4, "--expect", verdict)


def test_default_deny_of_its_namespace_leaves_a_gateway_open(site):
    with site.applied(policy("closed", "edge", {}, ingress=[{}], egress=[{}])):
        check(site, 200)


def test_policy_for_reserved_ingress_limits_clients_and_requests(site):
    ports = [{"ports": [{"port": str(PORT), "protocol": "TCP"}], "rules": {"http": [PUBLIC]}}]
    ingress, egress = [{"fromCIDR": [f"{site.world.ipv4}/32"]}], [{"toEntities": ["cluster"], "toPorts": ports}]
    with site.applied(policy("gateways", "", GATEWAYS, ingress=ingress, egress=egress)):
        check(site, 200, "/public")
        check(site, 403, "/admin")
        check(site, "dropped", "/public", client=site.web)


def test_isolated_backend_reaches_itself_through_the_gateways_service(site):
    service = {"k8sService": {"namespace": "edge", "serviceName": "cilium-gateway-main"}}
    with site.applied(policy("closed", "shop", {}, ingress=[{"fromEntities": ["ingress"]}], egress=[{}])):
        check(site, "dropped", client=site.web)
        with site.applied(policy("out", "shop", {}, egress=[{"toServices": [service]}])):
            check(site, 200, client=site.web)


def test_replica_cannot_be_relabelled(site):
    (details,) = json.loads(site.cilia("gateway", "status", "edge/main", "-o", "json"))
    assert all(each["report"]["sequence"] for each in details["replicas"])
    name = details["replicas"][0]["pod"].rpartition("/")[2]
    assert "gateway's replica" in site.attempt("endpoint", "relabel", f"edge/{name}", "app=web").stderr
