"""A pod's row has the workload that Cilium derives from its controller."""

import msgspec
import pytest

from services.kubernetes.workloads.pods import Namespace, read_pod
from services.kubernetes.workloads.rows import Rows


@pytest.mark.parametrize(
    ("kind", "name", "labels", "expected"),
    [
        ("ReplicaSet", "web-7d9f", {"pod-template-hash": "7d9f"}, "Deployment/web"),
        ("ReplicaSet", "web-7d9f", {"pod-template-hash": "1111"}, "ReplicaSet/web-7d9f"),
        ("ReplicaSet", "web-7d9f", None, "ReplicaSet/web-7d9f"),
        ("ReplicationController", "web-3", {"deploymentconfig": "web"}, "DeploymentConfig/web"),
        ("Job", "report-29000001", {}, "CronJob/report"),
        ("Job", "migrate-2", {}, "Job/migrate-2"),
        ("StatefulSet", "db-1", {}, "StatefulSet/db-1"),
        ("DaemonSet", "logs", {}, "DaemonSet/logs"),
        ("Node", "node1", {}, "Pod/web-https"),
        ("", "", {}, "Pod/web-https"),
        ("Job", "a/b\x1b[2J", {}, "Pod/web-https"),
    ],
)
def test_pod_workload_is_derived_from_controller_owner_reference(kind, name, labels, expected):
    references = [{"kind": "ConfigMap", "name": "other"}, {"kind": kind, "name": name, "controller": True}]
    metadata = {"name": "web-https", "labels": labels, "ownerReferences": references if kind else None}
    pod = read_pod(msgspec.json.encode({"metadata": metadata, "spec": {"nodeName": "node1"}}))
    (row,) = Rows({"shop/web-https": pod}, {"shop": Namespace(())}).update_pod("shop/web-https").values()
    assert row.owner == expected
