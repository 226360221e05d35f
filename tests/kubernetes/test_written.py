"""Taints, conditions, exported objects and Events in the real API server, as kubectl shows them."""

import asyncio
from functools import partial
from typing import Any

import pytest
from msgspec.structs import replace

from cilia.contracts.flow_events import FlowBatch
from cilia.flows.observation import encode_batch
from laboratory.kubernetes.agents import STALE, agent
from laboratory.kubernetes.apiserver import ApiServer
from laboratory.kubernetes.fake_api.objects import namespace, node, pod
from laboratory.programs.services import Harness
from laboratory.wait import wait_until
from services.kubernetes.exports import flow_events
from services.kubernetes.nodes.marks import TAINT
from tests.services.conftest import servers, stage  # noqa: F401
from tests.services.kubernetes.test_exports import KINDS, ON, publish
from tests.unit.kubernetes.exports.test_denials import DENIED


async def shown(apiserver: ApiServer, *arguments: str) -> list[list[str]]:
    """Return the rows of ``kubectl get``; none for a kind that isn't there yet."""
    done = await asyncio.to_thread(apiserver.attempt, "kubectl", "get", "--no-headers", *arguments)
    return [line.split() for line in done.stdout.splitlines()]


async def test_node_taint_and_condition_track_agent_readiness(apiserver: ApiServer, stage: Harness) -> None:  # noqa: F811
    other = {"key": "example.org/other", "effect": "NoExecute", "timeAdded": "2026-01-01T00:00:00Z"}
    ready = {"type": "Ready", "status": "True"}
    marks = {"spec": {"taints": [{"key": TAINT, "effect": "NoExecute"}, other]}, "status": {"conditions": [ready]}}
    apiserver.apply(node("marked.lan") | marks)

    async def is_tainted(*, expected: bool) -> Any:
        found = await asyncio.to_thread(apiserver.get, "node", "marked.lan")
        assert other in found["spec"]["taints"]
        return any(each["key"] == TAINT for each in found["spec"]["taints"]) is expected and found

    async def is_removed() -> bool:
        return not await stage.nodes()

    settings = {"api_kubeconfig": str(apiserver.kubeconfig), "retaint": "true"}
    async with stage.inside("ipam", **STALE), stage.inside("kubernetes", **settings):
        async with agent(stage.bus, "marked.lan"):
            found = await wait_until(partial(is_tainted, expected=False))
            conditions = {each["type"]: each["status"] for each in found["status"]["conditions"]}
            assert conditions == {"Ready": "True", "NetworkUnavailable": "False"}
            await asyncio.to_thread(apiserver.kubectl, "taint", "node", "marked.lan", f"{TAINT}:NoSchedule")
            await wait_until(partial(is_tainted, expected=False))
        await wait_until(partial(is_tainted, expected=True))
        await asyncio.to_thread(apiserver.kubectl, "delete", "node", "marked.lan")
        await wait_until(is_removed)


async def test_kubernetes_objects_exported_by_cilia_are_written_once_and_show_in_kubectl(
    apiserver: ApiServer,
    stage: Harness,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The API server stores our objects unchanged, so a new leader has nothing to rewrite."""
    monkeypatch.setattr(flow_events, "ROUND_SECONDS", 0.5)
    apiserver.apply(namespace("shop"), node("node1"), pod("shop/web", app="web"), pod("shop/db"))
    settings = {"api_kubeconfig": str(apiserver.kubeconfig), "flow_events": "true", **ON}
    denied = encode_batch(FlowBatch(DENIED.node, (replace(DENIED, source_endpoint="bank/vault"),)))

    async def events() -> list[list[str]]:
        await stage.bus.publish(stage.bus.subjects.flow(flow_events.DENIED_FLOWS.stream, "node1"), denied)
        return await shown(apiserver, "events", "-n", "shop", "--field-selector=reason=PolicyDenied")

    async with stage.inside("ipam"), stage.inside("identity"), agent(stage.bus, "node1") as one:
        row = await publish(stage, one.registered, "shop/web", 1, app="web")
        async with stage.inside("kubernetes", **settings):
            endpoints = await wait_until(partial(shown, apiserver, "cep", "-n", "shop", "-l", "app=web"))
            assert endpoints == [["web", str(row.identity), "ready", row.ipv4]]
            (identity,) = await wait_until(partial(shown, apiserver, "ciliumid"))
            assert identity[:2] == [str(row.identity), "shop"]
            (member,) = await wait_until(partial(shown, apiserver, "cn"))
            assert member[:3] == ["node1", one.registered.node.gateways[0], "192.0.2.1"]
            assert "pod/web Policy denied ingress from a pod in another" in " ".join((await wait_until(events))[0])
        async with stage.inside("kubernetes", "b", **settings):
            await publish(stage, one.registered, "shop/db", 2, app="web")
            await wait_until(partial(shown, apiserver, "cep", "-n", "shop", "db"))
    done = (each for each in apiserver.audit() if each.get("responseStatus", {}).get("code") != 409)
    requests = [(each["verb"], each.get("objectRef", {}).get("resource")) for each in done]
    writes = [each for each in requests if each[1] in KINDS and each[0] not in ("get", "list", "watch")]
    assert sorted(writes) == [("create", kind) for kind in ("ciliumendpoints", *KINDS)]
