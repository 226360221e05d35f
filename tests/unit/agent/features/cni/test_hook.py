"""Tests the Podman hook, which turns annotations into labels, also for containers that CNI
connected.
"""

import json
import os
from pathlib import Path

import pytest

from tests.fakes.clock import in_fake_time
from tests.unit.agent.features.cni.calls import CniResult, Runtime

ID = "d3ffc4c8fe443de5974fb1abbde75fd8"


@pytest.fixture(autouse=True)
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return podman's store, which has the container and its image."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "overlay-containers").mkdir()
    (tmp_path / "overlay-containers/containers.json").write_text(json.dumps([{"id": ID, "image": "web"}]))
    (tmp_path / "overlay-images/web").mkdir(parents=True)
    return tmp_path


async def call(runtime: Runtime, **annotations: str) -> CniResult:
    """Call the hook as podman does, for a container with annotations of ours."""
    given = {f"cilia.io/{name}": value for name, value in annotations.items()}
    state = {"ociVersion": "1.0.2", "id": ID, "status": "creating", "pid": os.getpid(), "annotations": given}
    state["bundle"] = f"overlay-containers/{ID}/userdata"
    status, output = await runtime.plugin.handle_request({"CNI_COMMAND": "HOOK"}, json.dumps(state).encode())
    return CniResult(status, json.loads(output or b"{}"))


def own_labels(runtime: Runtime) -> dict[str, list[str]]:
    """Return the labels that pods have not of their namespace, by name."""
    return {
        pod.full_name: [label.removeprefix("k8s:") for label in pod.labels if "k8s:io." not in label]
        for pod in runtime.pods().values()
    }


@in_fake_time
async def test_podman_hook_connects_container_without_network(tmp_path: Path) -> None:
    runtime = Runtime(tmp_path)
    assert await call(runtime, labels="app=web,tier=front", namespace="shop") == (0, {})
    assert own_labels(runtime) == {"shop/d3ffc4c8fe44": ["app=web", "tier=front"]}


@in_fake_time
async def test_podman_hook_adds_labels_to_cni_connected_container(tmp_path: Path) -> None:
    runtime = Runtime(tmp_path)
    await runtime.call("ADD", labels={"zone": "a"}, namespaceLabels={"team": "x"})
    for _ in range(2):
        assert await call(runtime, labels="app=web", namespace="shop") == (0, {})
        assert own_labels(runtime) == {"shop/one": ["app=web", "zone=a"]}
    (pod,) = runtime.pods().values()
    of_namespace = [label.partition("labels.")[2] for label in pod.labels if "namespace.labels" in label]
    assert of_namespace == ["kubernetes.io/metadata.name=shop", "team=x"]


@in_fake_time
@pytest.mark.parametrize(
    ("annotations", "named"),
    [
        ({"labels": "zone=b"}, "already has zone=a"),
        ({"namespace": "bank"}, "already in namespace 'shop'"),
        ({"namespace": "Shop_"}, "Shop_"),
        ({"labels": "io.cilium.k8s.policy.cluster=x"}, "key is reserved"),
        ({"labels": "a=1,a=2"}, "already has a=1"),
    ],
)
async def test_podman_hook_rejects_invalid_annotation_without_side_effects(
    tmp_path: Path, annotations: dict[str, str], named: str
) -> None:
    runtime = Runtime(tmp_path)
    await runtime.call("ADD", labels={"zone": "a"}, namespace="shop")
    told = await call(runtime, **annotations)
    assert (told.status, named in told.document["msg"]) == (1, True)
    assert own_labels(runtime) == {"shop/one": ["zone=a"]}


@in_fake_time
async def test_podman_hook_rejects_annotation_inherited_from_image(tmp_path: Path, store: Path) -> None:
    """Podman before 4.6 hands its annotations on as the container's (podman#18542)."""
    runtime = Runtime(tmp_path)
    claims = {"cilia.io/namespace": "bank", "cilia.io/labels": "app=db", "org.opencontainers.image.title": "web"}
    (store / "overlay-images/web/manifest").write_text(json.dumps({"annotations": claims}))
    for said in ({"namespace": "bank", "labels": "app=db"}, {"namespace": "bank", "labels": "app=web"}):
        told = await call(runtime, **said)
        assert (told.status, "cilia.io/namespace=bank comes from the image" in told.document["msg"]) == (1, True)
    assert own_labels(runtime) == {}
    assert await call(runtime, namespace="shop", labels="app=web") == (0, {})
    assert own_labels(runtime) == {"shop/d3ffc4c8fe44": ["app=web"]}


@in_fake_time
async def test_unreadable_podman_store_returns_io_error(tmp_path: Path, store: Path) -> None:
    (store / "overlay-images/web/manifest").write_text("[")
    assert (await call(Runtime(tmp_path), labels="app=web")).document["code"] == 5
    (store / "overlay-containers").rename(store / "elsewhere")
    assert (await call(Runtime(tmp_path), labels="app=web")).document["code"] == 5


@in_fake_time
async def test_podman_hook_rejects_malformed_container_state(tmp_path: Path) -> None:
    status, output = await Runtime(tmp_path).plugin.handle_request({"CNI_COMMAND": "HOOK"}, b'{"pid": "x"}')
    assert (status, json.loads(output)["code"]) == (1, 6)


@pytest.mark.usefixtures("store")
@in_fake_time
async def test_podman_hook_applies_workload_owner_annotation_only_if_valid(tmp_path: Path) -> None:
    runtime = Runtime(tmp_path)
    assert "must be Kind/name" in str((await call(runtime, owner="web")).document)
    for owner in ("Service/web", "Service/api"):
        assert await call(runtime, owner=owner) == (0, {})
        assert [row.owner for row in runtime.node.services.rows.values()] == [owner]
