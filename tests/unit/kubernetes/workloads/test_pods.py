"""Tests which data of a Kubernetes Pod is kept to determine its identity."""

from typing import Any

import msgspec
import pytest

from cilia.contracts.names import is_label, node_name
from cilia.contracts.principals import read_principal
from laboratory.kubernetes.fake_api.objects import pod
from laboratory.kubernetes.fake_api.patches import merge
from services.kubernetes.workloads.pods import Pod, read_pod


def read(**patch: Any) -> Pod | None:
    return read_pod(msgspec.Raw(msgspec.json.encode(merge(pod("shop/web", app="web"), patch))))


@pytest.mark.parametrize(
    "patch", [{"spec": {"nodeName": None}}, {"spec": {"hostNetwork": True}}, {"status": {"phase": "Succeeded"}}]
)
def test_kubernetes_pod_that_needs_no_pod_network_is_not_cached(patch: dict[str, Any]) -> None:
    assert read(**patch) is None


def test_pod_import_ignores_status_updates_forged_labels_and_pending_deletion() -> None:
    """Status updates, forged platform labels and a pending deletion do not change a pod's row."""
    forged = {
        "io.kubernetes.pod.namespace": "other",
        "io.cilium.k8s.policy.serviceaccount": "admin",
        "io.cilium.k8s.namespace.labels.team": "a",
    }
    metadata = {"labels": forged, "resourceVersion": "9", "deletionTimestamp": "2026-01-01T00:00:00Z"}
    assert read(metadata=metadata, status={"phase": "Running"}) == read()


def test_static_pod_uses_kubelet_assigned_uid() -> None:
    found = read(metadata={"uid": "mirror", "annotations": {"kubernetes.io/config.mirror": "hash"}})
    assert found
    assert (found.uid, found.sandbox_uid) == ("mirror", "hash")


def test_named_ports_include_sidecars_and_first_duplicate_wins() -> None:
    def container(name: str, number: int, **more: str) -> dict[str, Any]:
        return {"ports": [{"name": name, "containerPort": number}, {"containerPort": 1}], **more}

    initial = [container("setup", 5), container("proxy", 15000, restartPolicy="Always")]
    found = read(spec={"containers": [container("http", 80), container("http", 81)], "initContainers": initial})
    assert found
    assert found.named_ports == (("http", "TCP", 80), ("proxy", "TCP", 15000))


def test_pods_of_one_workload_share_one_label_object_in_memory() -> None:
    one, other = read(), read(metadata={"name": "web2"})
    assert one
    assert other
    assert one.labels is other.labels


def test_node_names_are_normalized_to_fit_certificates() -> None:
    names = ["node1", "ip-10-0-0-1.ec2.internal", "a" * 58, "a" * 59, *(f"{'a.' * 100}{end}" for end in "xy")]
    ours = [node_name(each) for each in names]
    assert ours[:3] == ["node1", "ip-10-0-0-1-ec2-internal", "a" * 58]
    assert len(set(ours)) == len(names)
    assert all(is_label(each) and read_principal(f"agent.{each}") for each in ours)
