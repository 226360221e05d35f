"""Exported objects and Events, written with the chart's own service account."""

import pytest

from laboratory.kubernetes.cluster import KubernetesCluster
from laboratory.wait import block_until
from tests.kubernetes.scenarios.namespace import SECONDS
from tests.kubernetes.scenarios.shop import Shop
from tests.kubernetes.scenarios.traffic import is_kept_from

pytestmark = pytest.mark.timeout(900)


def test_cilium_endpoint_object_tracks_pod_labels_and_deletion(cluster: KubernetesCluster, shop: Shop) -> None:
    namespace = shop.namespace

    def endpoints() -> set[str]:
        return {each["metadata"]["name"] for each in namespace.get("cep")["items"]}

    block_until(lambda: endpoints() == {"client", "stranger", "web"}, seconds=SECONDS)
    namespace.kubectl("label", "pod", "web", "tier=front")
    block_until(lambda: "k8s:tier=front" in namespace.get("cep", "web")["status"]["identity"]["labels"])
    status = namespace.get("cep", "web")["status"]
    assert status["networking"]["addressing"] == [{"ipv4": shop.web.ipv4, "ipv6": shop.web.ipv6}]
    cluster.kubectl("wait", "--for=create", f"ciliumid/{status['identity']['id']}")
    assert cluster.get("cn", "node2")["spec"]["ipam"]["podCIDRs"] == cluster.get("node", "node2")["spec"]["podCIDRs"]
    namespace.kubectl("delete", "pod", "stranger", "--wait=false")
    block_until(lambda: endpoints() == {"client", "web"}, seconds=SECONDS)


def test_denied_flow_creates_kubernetes_event_on_denying_pod(shop: Shop) -> None:
    def messages() -> str:
        assert is_kept_from(shop.stranger, shop.web)
        events = shop.namespace.get("events", "--field-selector=reason=PolicyDenied,involvedObject.name=web")
        return " ".join(each["message"] for each in events["items"])

    assert "ingress from pod stranger on tcp/" in block_until(messages, seconds=SECONDS)
