"""Tests which data of a Kubernetes Pod is kept to determine its identity."""

from typing import Any

import msgspec
import pytest

from cilia.contracts.names import is_label, node_name
from cilia.contracts.principals import read_principal
from cilia.contracts.workloads import DELEGATION_ANNOTATION, ROUTER_ANNOTATION
from laboratory.kubernetes.fake_api.objects import pod
from laboratory.kubernetes.fake_api.patches import merge
from services.kubernetes.workloads.pods import Pod, read_namespace, read_pod
from services.kubernetes.workloads.rows import Rows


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


def test_host_network_pod_has_its_addresses_and_other_pods_have_none() -> None:
    status = {"podIPs": [{"ip": "192.0.2.1"}, {"ip": "2001:db8::1"}]}
    on_host, other = read(spec={"hostNetwork": True}, status=status), read(status=status)
    assert on_host
    assert other
    assert (on_host.host_addresses, other.host_addresses) == (("192.0.2.1", "2001:db8::1"), ())


@pytest.mark.parametrize(
    ("of_pod", "of_namespace", "is_router", "warning"),
    [
        ({ROUTER_ANNOTATION: "true"}, {DELEGATION_ANNOTATION: "1"}, True, ""),
        ({ROUTER_ANNOTATION: "false"}, {DELEGATION_ANNOTATION: "true"}, False, ""),
        ({}, {DELEGATION_ANNOTATION: "true", ROUTER_ANNOTATION: "true"}, False, "has no effect"),
        ({ROUTER_ANNOTATION: "true", DELEGATION_ANNOTATION: "true"}, {}, False, "its namespace lacks"),
        ({ROUTER_ANNOTATION: "true"}, {DELEGATION_ANNOTATION: "yes"}, False, "'yes' is neither true nor false"),
    ],
)
def test_pod_is_a_router_only_if_it_asks_and_its_namespace_delegates(
    caplog: pytest.LogCaptureFixture,
    of_pod: dict[str, str],
    of_namespace: dict[str, str],
    is_router: bool,
    warning: str,
) -> None:
    found = read(metadata={"annotations": of_pod})
    assert found
    namespace = read_namespace(msgspec.Raw(msgspec.json.encode({"metadata": {"annotations": of_namespace}})))
    (row,) = Rows({"shop/web": found}, {"shop": namespace}).update_pod("shop/web").values()
    assert row
    assert (row.is_router, warning in caplog.text, bool(caplog.text)) == (is_router, True, bool(warning))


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


def test_probe_ports_are_those_of_all_probes_and_hooks_that_reach_the_pod() -> None:
    main = {
        "ports": [{"name": "http", "containerPort": 8080}, {"name": "admin", "containerPort": 22}],
        "startupProbe": {"httpGet": {"port": "http"}},
        "livenessProbe": {"grpc": {"port": 9000}},
        "readinessProbe": {"tcpSocket": {"port": 5432, "host": "192.0.2.1"}},
        "lifecycle": {"postStart": {"exec": {"command": ["true"]}}, "preStop": {"httpGet": {"port": 8090}}},
    }
    sidecar = {
        "restartPolicy": "Always",
        "livenessProbe": {"tcpSocket": {"port": 15021}},
        "readinessProbe": {"httpGet": {"port": "admin"}},
    }
    text = msgspec.json.encode(merge(pod("shop/web"), {"spec": {"containers": [main], "initContainers": [sidecar]}}))
    found = read_pod(msgspec.Raw(text))
    assert found
    assert found.probe_ports == (8080, 8090, 9000, 15021)
