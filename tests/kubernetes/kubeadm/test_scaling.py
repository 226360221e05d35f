"""A cluster with a gateway and realistic policies, whose autoscaler adds short-lived nodes."""

import pytest

from laboratory.cluster import CLOUD_LABELS, find_crashes
from laboratory.cluster_policies import ALL_PODS, KIND, cluster_policy, ingress, port
from laboratory.kubernetes.gateway_api import definition, gateway, route
from laboratory.wait import block_until
from tests.kubernetes.kubeadm.application import bound_pod
from tests.kubernetes.kubeadm.site import poll
from tests.kubernetes.scenarios.manifests import manifest, service
from tests.kubernetes.scenarios.namespace import SECONDS, TIMEOUT, Namespace
from tests.kubernetes.scenarios.traffic import fetch, steady_requests

pytestmark = pytest.mark.timeout(3000)

LOOKUPS = {"ports": [{"port": "53", "protocol": "ANY"}], "rules": {"dns": [{"matchPattern": "*.example.com"}]}}
EGRESS = [
    {"toCIDRSet": [{"cidr": "0.0.0.0/0", "except": ["169.254.169.254/32"]}], "toPorts": [{"ports": [{"port": "443"}]}]},
    {"toEntities": ["cluster"], "toPorts": [LOOKUPS]},
    {"toFQDNs": [{"matchPattern": "*.example.com"}]},
]


def publish(application):
    """Add the standing policies, and a gateway before a new pod. Return the gateway's address."""
    from_gateway = {"endpointSelector": {"matchLabels": {"app": "shop"}}, "ingress": [{"fromEntities": ["all"]}]}
    replicas = {"matchExpressions": [{"key": "reserved:ingress", "operator": "Exists"}]}
    rules = {"ingress": [{"fromEntities": ["all"]}], "egress": [{"toEntities": ["cluster"]}]}
    policy = manifest("CiliumClusterwideNetworkPolicy", "gateways", {"endpointSelector": replicas, **rules})
    application.cluster.apply(policy | {"apiVersion": "cilium.io/v2"})
    application.apply(
        manifest("CiliumNetworkPolicy", "outside", {"endpointSelector": {}, "egress": EGRESS}),
        manifest("CiliumNetworkPolicy", "shop", from_gateway),
        service("web", selector={"app": "shop"}, ipFamilyPolicy="SingleStack"),
        gateway(),
        route(),
    )
    application.start(bound_pod("shop", "node1", "shop"))
    application.kubectl("wait", "--for=condition=Programmed", "gateway/web", TIMEOUT)
    address = application.get("gateway", "web")["status"]["addresses"][0]["value"]
    block_until(lambda: fetch(application.client, address, 80) == "shop", seconds=SECONDS)
    return address


def test_ten_labelled_nodes_come_and_go_without_a_restart_or_a_failed_request(site):
    cluster = site.cluster
    site.prepare("--set=gatewayAPI.enabled=true", workers=0)
    pool = manifest("CiliumLoadBalancerIPPool", "gateways", {"blocks": [{"cidr": "172.31.2.0/28"}], "announce": True})
    cluster.apply(*map(definition, ("GatewayClass", "Gateway", "HTTPRoute")), definition(KIND, "v1alpha2"), pool)
    cluster.kubectl("wait", "--for=condition=Established", "crd", "--all", TIMEOUT)
    cluster.apply(cluster_policy("admin", ingress("Deny", ALL_PODS, port(23))))
    first, edge = site.add_workers(1)[0], Namespace(cluster, "cilia-gateways")

    def gateway_nodes():
        return {each["spec"].get("nodeName") for each in edge.get("pods")["items"]} - {None}

    with site.traffic() as application:
        application.probe(first.name)
        address = publish(application)
        with steady_requests(application.client, address, 80) as responses:
            site.add_workers(1)
            site.wait_for_members(3)
            poll(lambda: len(gateway_nodes()) == 2)
            for _ in range(5):
                nodes = site.add_workers(2)
                names = [node.name for node in nodes]
                site.kubectl("label", "node", *names, *CLOUD_LABELS.split(","))
                site.kubectl("wait", "--for=condition=Ready", *(f"node/{name}" for name in names), TIMEOUT)
                cluster.destroy(*nodes)
                site.kubectl("delete", "node", *names)
                site.report(f"{' and '.join(names)} came and went")
        assert {*responses} == {"shop"}
    for node in cluster.nodes:
        for pod in site.kubectl("get", "pods", "-o", "name", f"--field-selector=spec.nodeName={node.name}").split():
            assert not find_crashes(site.kubectl("logs", pod, "--all-containers")), pod
