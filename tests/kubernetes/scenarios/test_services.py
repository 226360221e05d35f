"""Services without kube-proxy, from pods, nodes and outside."""

from collections.abc import Callable, Iterator

import pytest

from cilia.cli.localcluster.machine import Machine
from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.wait import block_until
from tests.kubernetes.scenarios.manifests import (
    PORT,
    SERVICE_PORT,
    controller,
    manifest,
    pod,
    pod_spec,
    server,
    service,
)
from tests.kubernetes.scenarios.namespace import TIMEOUT, Namespace
from tests.kubernetes.scenarios.traffic import api_version, ask_on, fetch, steady_requests, wait_for_answers

WEB = (pod("web1", "node1", app="web"), pod("web2", "node2", app="web"))
BOTH = {"web1", "web2"}


@pytest.fixture
def pool(cluster: KubernetesCluster) -> Iterator[None]:
    """Addresses of the nodes' link, which a node announces."""
    blocks = [{"cidr": "172.31.1.0/28"}, {"cidr": "fd00:31::1:0/124"}]
    selector = {"matchLabels": {"app": "web"}}
    spec = {"blocks": blocks, "announce": True, "serviceSelector": selector}
    cluster.apply(manifest("CiliumLoadBalancerIPPool", "scenarios", spec))
    yield
    cluster.kubectl("delete", "ciliumloadbalancerippool", "scenarios")


def test_cluster_ip_balances_over_current_pods(cluster: KubernetesCluster, namespace: Namespace) -> None:
    namespace.apply(service("web"))
    client, *_ = namespace.start(pod("client", "node1"), *WEB)
    ipv4, ipv6 = namespace.cluster_ips("web")
    for address in (ipv4, ipv6):
        wait_for_answers(client, address, SERVICE_PORT, BOTH)
    for node in cluster.nodes:
        for address in (ipv4, ipv6):
            block_until(lambda: ask_on(node, address, SERVICE_PORT).endswith(("web1\n", "web2\n")))  # noqa: B023
    namespace.kubectl("delete", "pod", "web1")
    wait_for_answers(client, ipv4, SERVICE_PORT, {"web2"})
    namespace.kubectl("delete", "service", "web")
    block_until(lambda: fetch(client, ipv4, SERVICE_PORT, seconds=2) is None)


def test_a_node_port_answers_at_every_node(cluster: KubernetesCluster, namespace: Namespace, world: Machine) -> None:
    namespace.apply(service("web", type="NodePort"))
    namespace.start(*WEB)
    port = namespace.get("service", "web")["spec"]["ports"][0]["nodePort"]
    for node in cluster.nodes:
        for address in (node.underlay.ipv4, node.underlay.ipv6):
            wait_for_answers(world, address, port, BOTH)
    namespace.apply(service("web", type="NodePort", externalTrafficPolicy="Local"))
    wait_for_answers(world, cluster.node("node2").underlay.ipv4, port, {"web2"})


@pytest.mark.usefixtures("pool")
def test_load_balancer_service_is_reachable_at_its_status_ips(namespace: Namespace, world: Machine) -> None:
    namespace.apply(service("web", type="LoadBalancer"))
    namespace.start(*WEB)
    given = block_until(lambda: namespace.get("service", "web")["status"]["loadBalancer"].get("ingress"))
    assert [each["ip"].startswith(("172.31.1.", "fd00:31::1:")) for each in given] == [True, True]
    for each in given:
        wait_for_answers(world, each["ip"], SERVICE_PORT, BOTH)


def test_a_pod_reaches_the_api_server_by_its_service(cluster: KubernetesCluster, namespace: Namespace) -> None:
    (client,) = namespace.start(pod("client", "node2"))
    assert api_version(cluster, client)["major"] == "1"


def test_deployment_rollout_loses_no_service_request(namespace: Namespace, report: Callable[[str], None]) -> None:
    container = server(
        readinessProbe={"httpGet": {"port": PORT}, "periodSeconds": 1, "timeoutSeconds": 10},
        lifecycle={"preStop": {"sleep": {"seconds": 10}}},  # as everybody must: nodes hear later than kubelet
    )
    namespace.apply(service("web"), controller("Deployment", "web", pod_spec(containers=[container]), replicas=4))
    (client,) = namespace.start(pod("client", "node1"))
    namespace.kubectl("rollout", "status", "deployment/web", TIMEOUT)
    address, before = namespace.cluster_ips("web")[0], namespace.names("web")
    wait_for_answers(client, address, SERVICE_PORT, before)
    with steady_requests(client, address, SERVICE_PORT) as answers:
        namespace.kubectl("rollout", "restart", "deployment/web")
        namespace.kubectl("rollout", "status", "deployment/web", TIMEOUT)
        namespace.kubectl("wait", "--for=delete", "pod", *before, TIMEOUT)
    report(f"roll-out of 4 pods: {answers.count(None)} of {len(answers)} requests lost")
    assert None not in answers
    wait_for_answers(client, address, SERVICE_PORT, namespace.names("web"))
