"""Cilia's own bus and etcd, as the chart installs them."""

import time
from contextlib import suppress

import pytest

from cilia.cli.localcluster.machine import Machine
from laboratory.errors import CommandFailed
from laboratory.wait import block_until
from tests.kubernetes.scenarios.installation import COMPONENT, Installation
from tests.kubernetes.scenarios.manifests import manifest, pod
from tests.kubernetes.scenarios.namespace import Namespace
from tests.kubernetes.scenarios.shop import Shop
from tests.kubernetes.scenarios.traffic import connects

pytestmark = pytest.mark.timeout(900)
SERVER_PORTS, ETCD_PORTS = (4222, 4223, 4225), (4379, 4380)
AGENTS_METRICS = 9962
OUTAGE_SECONDS = 120


def test_pod_cannot_reach_nats_or_etcd_even_if_its_policy_allows_it(namespace: Namespace, world: Machine) -> None:
    voters = {node.name for node in Installation(namespace.cluster).voters()}
    everything = {"endpointSelector": {}, "egress": [{"toEntities": ["all"]}]}
    namespace.apply(manifest("CiliumNetworkPolicy", "everything", everything))
    for client in namespace.start(pod("one", "node1"), pod("two", "node2")):
        for node in namespace.cluster.nodes:
            address = node.underlay.ipv4
            block_until(lambda: connects(client, address, AGENTS_METRICS))  # noqa: B023
            for port in SERVER_PORTS + (ETCD_PORTS if node.name in voters else ()):
                block_until(lambda: connects(world, address, port))  # noqa: B023
                assert not connects(client, address, port), f"{client.name} -> {address}:{port}"


def test_policy_updates_apply_while_one_nats_server_hangs(installation: Installation, shop: Shop) -> None:
    for node in installation.cluster.nodes:
        with shop.undisturbed(), installation.frozen("nats", node.name):
            shop.check_changes()
        installation.settle()


def test_nodes_stay_ready_and_services_work_without_agents_and_nats(installation: Installation, shop: Shop) -> None:
    """containerd 2 asks the CNI plugin for its status, and the kubelet passes that on."""

    def ready_since() -> list[tuple[str, str]]:
        conditions = (each for node in installation.get("nodes")["items"] for each in node["status"]["conditions"])
        return [(each["status"], each["lastTransitionTime"]) for each in conditions if each["type"] == "Ready"]

    before = ready_since()
    assert [status for status, _ in before] == ["True", "True"]
    with shop.undisturbed(), installation.frozen("nats"):
        until = time.monotonic() + OUTAGE_SECONDS
        while time.monotonic() < until:
            with suppress(CommandFailed):  # It has just ended.
                installation.signal("KILL", "agent")
            assert ready_since() == before
            time.sleep(5)
    installation.settle()
    assert ready_since() == before
    shop.check_changes()


def test_a_node_that_has_lost_its_certificate_gets_another(installation: Installation, shop: Shop) -> None:
    node = installation.cluster.node("node2")
    former = node.run("cat", "/var/lib/cilia/tls/tls.crt")
    node.run("rm", "-r", "/var/lib/cilia/tls")
    installation.kubectl("delete", "pods", "-l", f"{COMPONENT}=agent", "--field-selector=spec.nodeName=node2")
    shop.check_changes()
    assert node.run("cat", "/var/lib/cilia/tls/tls.crt") != former
