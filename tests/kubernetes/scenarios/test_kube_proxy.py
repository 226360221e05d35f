"""Cilia on nodes where kube-proxy keeps running, as kubeadm installs it."""

from contextlib import ExitStack

import pytest

from laboratory.kubernetes.control_plane import POD_CIDRS
from laboratory.wait import block_until
from tests.kubernetes.scenarios.manifests import SERVICE_PORT, pod, service
from tests.kubernetes.scenarios.namespace import SECONDS
from tests.kubernetes.scenarios.traffic import api_version, ask_on, wait_for_answers

pytestmark = [pytest.mark.timeout(900), pytest.mark.usefixtures("installation")]

LIST_RULES = {"iptables": ("iptables-save",), "nftables": ("nft", "list", "ruleset")}


@pytest.fixture(params=LIST_RULES)
def rules_of(request, cluster):
    """Run kube-proxy on each node; the value is a function that returns a node's rules."""
    with ExitStack() as running:
        for node in cluster.nodes:
            running.enter_context(node.kube_proxy(request.param, POD_CIDRS))
        yield lambda node: node.run(*LIST_RULES[request.param])


def test_services_policies_and_the_api_server_work_beside_kube_proxy(cluster, rules_of, shop, world):
    namespace = shop.namespace
    namespace.apply(service("open", type="NodePort"))
    namespace.start(pod("open1", "node1", app="open"), pod("open2", "node2", app="open"))
    addresses, port = namespace.cluster_ips("open"), namespace.get("service", "open")["spec"]["ports"][0]["nodePort"]
    for node in cluster.nodes:
        block_until(lambda node=node: addresses[0] in rules_of(node), seconds=SECONDS)
        assert "invalid" in rules_of(node).lower()
    assert api_version(cluster, shop.client)["major"] == "1"
    for address in addresses:
        wait_for_answers(shop.client, address, SERVICE_PORT, {"open1", "open2"})
    for node in cluster.nodes:
        for address in (node.underlay.ipv4, node.underlay.ipv6):
            wait_for_answers(world, address, port, {"open1", "open2"})
        for address in addresses:
            assert ask_on(node, address, SERVICE_PORT).endswith(("open1\n", "open2\n"))
    shop.check_changes()
    cluster.cilia("connectivity", "test")
