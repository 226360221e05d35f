"""Tests which data of a Kubernetes Pod is kept to determine its identity."""

from typing import Any

import msgspec
import pytest

from cilia.contracts.names import is_label, node_name
from cilia.contracts.principals import read_principal
from laboratory.kubernetes.double.objects import pod
from laboratory.kubernetes.double.patches import merge
from services.kubernetes.workloads.pods import Pod, read_pod


def read(**patch: Any) -> Pod | None:
    return read_pod(msgspec.Raw(msgspec.json.encode(merge(pod("shop/web", app="web"), patch))))


@pytest.mark.parametrize(
    "patch", [{"spec": {"nodeName": None}}, {"spec": {"hostNetwork": True}}, {"status": {"phase": "Succeeded"}}]
)
def test_a_pod_that_needs_no_network_is_not_kept(patch: dict[str, Any]) -> None:
    assert read(**patch) is None


def test_neither_a_state_nor_forged_labels_nor_a_deletion_under_way_change_a_pod() -> None:
    """Status updates, forged platform labels and a pending deletion do not change a pod's row."""
    forged = {
        "io.kubernetes.pod.namespace": "other",
        "io.cilium.k8s.policy.serviceaccount": "admin",
        "io.cilium.k8s.namespace.labels.team": "a",
    }
    metadata = {"labels": forged, "resourceVersion": "9", "deletionTimestamp": "2026-01-01T00:00:00Z"}
    assert read(metadata=metadata, status={"phase": "Running"}) == read()


def test_a_static_pod_is_known_by_the_uid_that_its_kubelet_gave_it() -> None:
    found = read(metadata={"uid": "mirror", "annotations": {"kubernetes.io/config.mirror": "hash"}})
    assert found
    assert (found.uid, found.sandbox_uid) == ("mirror", "hash")


def test_ports_are_those_of_containers_and_sidecars_and_the_first_of_a_name() -> None:
    def container(name: str, number: int, **more: str) -> dict[str, Any]:
        return {"ports": [{"name": name, "containerPort": number}, {"containerPort": 1}], **more}

    initial = [container("setup", 5), container("proxy", 15000, restartPolicy="Always")]
    found = read(spec={"containers": [container("http", 80), container("http", 81)], "initContainers": initial})
    assert found
    assert found.named_ports == (("http", "TCP", 80), ("proxy", "TCP", 15000))


def test_pods_of_one_workload_share_their_labels() -> None:
    one, other = read(), read(metadata={"name": "web2"})
    assert one
    assert other
    assert one.labels is other.labels


def test_every_name_of_a_node_is_one_of_ours_and_fits_a_certificate() -> None:
    names = ["node1", "ip-10-0-0-1.ec2.internal", "a" * 58, "a" * 59, *(f"{'a.' * 100}{end}" for end in "xy")]
    ours = [node_name(each) for each in names]
    assert ours[:3] == ["node1", "ip-10-0-0-1-ec2-internal", "a" * 58]
    assert len(set(ours)) == len(names)
    assert all(is_label(each) and read_principal(f"agent.{each}") for each in ours)
