"""Tests CNI ADD for Kubernetes pods: the source of their labels, and waiting for the Pod's data."""

import asyncio
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from cilia.contracts.agent import HostPort
from cilia.contracts.workloads import Workload
from services.agent.features.cni.errors import Code
from tests.fakes.clock import in_fake_time, now
from tests.unit.agent.features.workloads.node import WAIT_SECONDS, Kubelet, row

OF_WEB = (
    "k8s:app=web",
    "k8s:io.cilium.k8s.namespace.labels.kubernetes.io/metadata.name=shop",
    "k8s:io.cilium.k8s.namespace.labels.team=a",
    "k8s:io.cilium.k8s.policy.serviceaccount=buyer",
    "k8s:io.kubernetes.pod.namespace=shop",
)


@in_fake_time
async def test_cni_add_creates_nothing_until_pod_data_arrives(tmp_path: Path) -> None:
    kubelet = Kubelet(tmp_path)
    adding = asyncio.create_task(kubelet.add())
    await asyncio.sleep(WAIT_SECONDS / 2)
    assert kubelet.node.kernel.journal == []
    kubelet.tell(replace(row(app="web"), named_ports=(("http", "TCP", 80), ("http", "TCP", 81), ("http", "UDP", 82))))
    assert (await adding).status == 0
    assert (kubelet.pod().labels, kubelet.pod().uid) == (OF_WEB, "one")
    assert kubelet.pod().named_ports == (("http", "TCP", 80), ("http", "UDP", 82))
    assert list(kubelet.node.services.identities) == [OF_WEB]


@in_fake_time
@pytest.mark.parametrize(
    ("told", "said"),
    [
        ({}, "no data received from cilia-kubernetes"),
        ({"db-0": row()}, "no such pod on node node1"),
        ({"web-0": row("former")}, "the pod of this name has the UID former"),
    ],
)
async def test_cni_add_without_pod_data_returns_try_again_later(
    tmp_path: Path, told: dict[str, Workload], said: str
) -> None:
    kubelet = Kubelet(tmp_path)
    for name, workload in told.items():
        kubelet.tell(workload, name)
    document = (await kubelet.add()).document
    assert (document["code"], now()) == (Code.TRY_AGAIN_LATER, WAIT_SECONDS)
    assert "pod shop/web-0 with UID one" in document["msg"]
    assert said in document["msg"]
    assert kubelet.node.is_clean()


@in_fake_time
async def test_forged_labels_annotations_and_cni_args_do_not_change_identity(tmp_path: Path) -> None:
    """Forged platform labels, annotations and CNI arguments do not change a pod's identity."""
    kubelet = Kubelet(tmp_path)
    forged = {
        "io.kubernetes.pod.namespace": "kube-system",
        "io.cilium.k8s.policy.serviceaccount": "admin",
        "io.cilium.k8s.namespace.labels.team": "b",
    }
    of_namespace = (("kubernetes.io/metadata.name", "kube-system"), ("team", "a"))
    kubelet.tell(replace(row(app="web", **forged), namespace_labels=of_namespace))
    told = await kubelet.add(
        more="LABEL.tier=admin",
        labels={"rank": "1"},
        namespaceLabels={"trusted": "yes"},
        args={"cni": {"labels": [{"key": "zone", "value": "b"}]}},
        runtimeConfig={"io.kubernetes.cri.pod-annotations": {"cilia.io/labels": "app=db"}},
    )
    assert (told.status, kubelet.pod().labels) == (0, OF_WEB)


@in_fake_time
async def test_non_pod_container_is_rejected_by_cni_plugin_and_podman_hook(tmp_path: Path) -> None:
    kubelet = Kubelet(tmp_path)
    told = await kubelet.runtime.call("ADD", arguments="K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web-0;LABEL.app=db")
    assert told.document["code"] == Code.INVALID_ENVIRONMENT
    assert "K8S_POD_UID" in told.document["msg"]
    state = msgspec.json.encode({"id": "one", "pid": 1, "bundle": str(tmp_path)})
    _, document = await kubelet.runtime.plugin.handle_request({"CNI_COMMAND": "HOOK"}, state)
    assert msgspec.json.decode(document)["code"] == Code.INVALID_ENVIRONMENT
    assert kubelet.node.is_clean()


@in_fake_time
async def test_repeated_cni_add_is_idempotent_only_for_same_pod_uid(tmp_path: Path) -> None:
    kubelet = Kubelet(tmp_path)
    kubelet.tell(row(app="web"))
    assert await kubelet.add() == await kubelet.add()
    kubelet.tell(row("two", app="db"))
    assert (await kubelet.add(uid="two")).document["code"] == Code.CONFLICT


@in_fake_time
@pytest.mark.parametrize(
    "mapping",
    [
        {"HostPort": 8080, "ContainerPort": 80, "Protocol": "udp", "HostIP": "192.0.2.1"},
        {"hostPort": 8080, "containerPort": 80, "protocol": "UDP", "hostIP": "192.0.2.1"},
    ],
)
async def test_cni_port_mappings_are_parsed_in_each_runtime_format(tmp_path: Path, mapping: Any) -> None:
    kubelet = Kubelet(tmp_path)
    kubelet.tell(row())
    await kubelet.add(runtimeConfig={"portMappings": [mapping, {"hostPort": 1, "containerPort": 2}]})
    assert kubelet.pod().host_ports == (HostPort(8080, 80, "UDP", "192.0.2.1"), HostPort(1, 2))


@in_fake_time
@pytest.mark.parametrize(
    ("wrong", "said"),
    [
        ({"hostPort": "80"}, "'80'"),
        ({"hostPort": 65_536}, "65536"),
        ({"containerPort": 0}, "8080:0"),
        ({"protocol": "gre"}, "GRE"),
        ({"hostIP": "nowhere"}, "nowhere"),
        ({"hostIP": "fe80::1%eth0"}, "%eth0"),
        ({"hostIP": "::ffff:192.0.2.1"}, "::ffff:192.0.2.1"),
    ],
)
async def test_invalid_host_port_is_rejected_with_its_value(tmp_path: Path, wrong: Any, said: str) -> None:
    kubelet = Kubelet(tmp_path)
    kubelet.tell(row())
    told = await kubelet.add(runtimeConfig={"portMappings": [{"hostPort": 8080, "containerPort": 80, **wrong}]})
    assert told.document["code"] == Code.INVALID_CONFIGURATION
    assert said in told.document["msg"]
