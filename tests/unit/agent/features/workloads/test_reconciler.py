"""Tests label updates of running pods, with injected failures."""

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace

from cilia.contracts.agent import EndpointReference, RelabelEndpoint
from cilia.contracts.labels import MAX_LABELS
from cilia.runtime.errors import Unavailable
from services.agent.base.errors import BadField
from services.agent.features.workloads.reconciler import CHANGE_SECONDS, MAX_RETRY_SECONDS, LabelReconciler
from tests.fakes.clock import in_fake_time
from tests.unit.agent.features.workloads.node import Kubelet, row
from tests.unit.agent.loops import running

LONG_ENOUGH = 2 * (CHANGE_SECONDS + MAX_RETRY_SECONDS)


async def with_web(directory: Path) -> Kubelet:
    kubelet = Kubelet(directory)
    kubelet.tell(row(app="web"))
    await kubelet.add()
    return kubelet


@in_fake_time
async def test_every_pod_sandbox_tracks_pod_and_namespace_labels(tmp_path: Path) -> None:
    kubelet = await with_web(tmp_path)
    await kubelet.add("again")
    async with running(kubelet.labels.run):
        kubelet.tell(replace(row(app="db"), namespace_labels=(("team", "b"),)))
        await asyncio.sleep(0.01)
    assert (kubelet.app(), kubelet.app("again")) == ("db", "db")
    assert "k8s:io.cilium.k8s.namespace.labels.team=b" in kubelet.pod().labels
    assert "k8s:io.cilium.k8s.policy.serviceaccount=buyer" in kubelet.pod().labels


@in_fake_time
async def test_flapping_pod_metadata_or_forged_labels_do_not_relabel_endpoint(tmp_path: Path) -> None:
    """Platform labels forged in an update of a running pod are ignored."""
    kubelet = await with_web(tmp_path)
    kubelet.node.kernel.journal.clear()
    async with running(kubelet.labels.run):
        for each in (None, row(app="web"), row(app="web", **{"io.kubernetes.pod.namespace": "other"}), None):
            kubelet.tell(each)
            await asyncio.sleep(LONG_ENOUGH)
    assert (kubelet.node.kernel.journal, kubelet.app()) == ([], "web")


@in_fake_time
async def test_same_named_pods_never_swap_labels(tmp_path: Path) -> None:
    kubelet = await with_web(tmp_path)
    async with running(kubelet.labels.run):
        adding = asyncio.create_task(kubelet.add("two", uid="two"))
        await asyncio.sleep(1)
        kubelet.tell(row("two", app="db"))
        await adding
        await asyncio.sleep(1)
        assert (kubelet.app(), kubelet.app("two")) == ("web", "db")
        kubelet.tell(row(app="late"))  # a new leader that lags
        await asyncio.sleep(1)
        assert (kubelet.app(), kubelet.app("two")) == ("late", "db")


@in_fake_time
async def test_label_change_during_cni_add_is_applied_afterwards(tmp_path: Path) -> None:
    kubelet = Kubelet(tmp_path)
    kubelet.tell(row(app="web"))
    kubelet.node.kernel.slow["link"] = 5
    async with running(kubelet.labels.run):
        adding = asyncio.create_task(kubelet.add())
        await asyncio.sleep(1)
        kubelet.tell(row(app="db"))
        await adding
        await asyncio.sleep(1)
    assert kubelet.app() == "db"


@in_fake_time
async def test_label_change_during_agent_downtime_is_applied(tmp_path: Path) -> None:
    kubelet = await with_web(tmp_path)
    node, known = kubelet.node, kubelet.node.services.identities
    node.start()
    node.services.identities = known
    await node.restore()
    kubelet.labels = LabelReconciler(node.endpoints, node.lifecycle, kubelet.pods.row_of)
    async with running(kubelet.labels.run):
        kubelet.tell(row(app="db"))
        await asyncio.sleep(1)
    assert kubelet.app() == "db"


@in_fake_time
@pytest.mark.parametrize(("fault", "said"), [("identity", "identity is unavailable"), ("policy", "not enforced")])
async def test_failed_pod_label_update_is_reported_and_retried(tmp_path: Path, fault: str, said: str) -> None:
    kubelet = await with_web(tmp_path)
    kernel = kubelet.node.kernel
    kernel.realises = fault != "policy"
    kernel.fail = {"publish": Unavailable("identity", "no answer")} if fault == "identity" else {}
    async with running(kubelet.labels.run):
        kubelet.tell(row(app="db"))
        await asyncio.sleep(LONG_ENOUGH)
        status = kubelet.labels.status()
        assert (kubelet.app(), status.pending) == ("web", 1)
        assert "shop/web-0" in status.last_error
        assert said in status.last_error
        kernel.realises, kernel.fail = True, {}
        await asyncio.sleep(LONG_ENOUGH)
    status = kubelet.labels.status()
    assert (kubelet.app(), status.pending, status.last_error) == ("db", 0, "")


@in_fake_time
async def test_a_pod_with_too_many_labels_delays_no_other_pod(tmp_path: Path) -> None:
    kubelet = await with_web(tmp_path)
    kubelet.tell(row("two", app="db"), "db-0")
    await kubelet.add("two", uid="two", name="db-0")
    async with running(kubelet.labels.run):
        kubelet.tell(row(app="other", **{f"key{number}": "" for number in range(MAX_LABELS)}))
        await asyncio.sleep(LONG_ENOUGH)
        kubelet.tell(row("two", app="cache"), "db-0")
        await asyncio.sleep(0.01)
        assert (kubelet.app(), kubelet.app("two")) == ("web", "cache")
        assert f"at most {MAX_LABELS}" in kubelet.labels.status().last_error
        await kubelet.runtime.call("DEL")
        await asyncio.sleep(0.01)
    status = kubelet.labels.status()
    assert (status.desired, status.pending, status.last_error) == (1, 0, "")


@in_fake_time
async def test_kubernetes_pod_cannot_be_relabelled_through_agent_api(tmp_path: Path) -> None:
    kubelet = await with_web(tmp_path)
    with pytest.raises(BadField, match="kubectl label"):
        await kubelet.node.lifecycle.relabel(RelabelEndpoint(EndpointReference(kubelet.pod().id), {"app": "db"}))
    assert kubelet.app() == "web"


@in_fake_time
async def test_endpoint_keeps_workload_owner_when_pod_update_omits_it(tmp_path: Path) -> None:
    kubelet = await with_web(tmp_path)
    async with running(kubelet.labels.run):
        for each in (replace(row(app="web"), owner="Deployment/web"), row(app="db")):
            kubelet.tell(each)
            await asyncio.sleep(0.01)
            assert kubelet.node.services.rows[kubelet.pod().id].owner == "Deployment/web"


@in_fake_time
@pytest.mark.parametrize("app", ["web", "db"])
async def test_traffic_of_pod_with_too_many_labels_is_blocked_until_fixed(tmp_path: Path, app: str) -> None:
    kubelet = await with_web(tmp_path)
    node, known = kubelet.node, kubelet.node.services.identities

    def slots() -> set[int]:
        return {slot for _, slot, _ in node.kernel.table.values()}

    async with running(kubelet.labels.run):
        too_many = row(app="denied", **{f"key{number}": "" for number in range(MAX_LABELS)})
        for each in (row(app="web"), too_many, row(app="web"), too_many):
            kubelet.tell(each)
            await asyncio.sleep(1)
            assert (slots() == {0}) == ("is blocked" in kubelet.labels.status().last_error) == (each is too_many)
    node.start()
    node.services.identities = known
    await node.restore()
    assert slots() == {0}
    kubelet.labels = LabelReconciler(node.endpoints, node.lifecycle, kubelet.pods.row_of)
    async with running(kubelet.labels.run):
        kubelet.tell(row(app=app))
        await asyncio.sleep(1)
    assert (kubelet.app(), 0 in slots()) == (app, False)
