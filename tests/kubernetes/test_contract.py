"""Tests that the fake and the real Kubernetes API server behave alike towards Cilia's client."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from laboratory.kubernetes.apiserver import ApiServer
from laboratory.kubernetes.fake_api.objects import namespace, node
from laboratory.kubernetes.fake_api.server import start_double
from laboratory.wait import wait_until
from services.kubernetes.api.client import Request
from services.kubernetes.api.errors import Conflict, NotFound
from services.kubernetes.api.resources import NAMESPACES, NODES
from services.kubernetes.api.writer import Patch, Writer
from tests.unit.kubernetes.api.following import follow


@pytest.fixture(params=["double", "real"])
async def kubeconfig(request: pytest.FixtureRequest, apiserver: ApiServer, tmp_path: Path) -> AsyncIterator[Path]:
    async with start_double(tmp_path) as double:
        yield apiserver.kubeconfig if request.param == "real" else double.kubeconfig


async def test_kubernetes_paginated_list_and_metadata_watch_return_all_objects(kubeconfig: Path) -> None:
    names = {f"paged-{number}" for number in range(7)}
    async with follow(kubeconfig, watch_seconds=1) as watching:
        for name in names:
            await Writer(watching.client, lambda: True).create(NAMESPACES, namespace(name, v="1"))
            await asyncio.sleep(0.4)  # watches end and resume meanwhile
        await wait_until(lambda: len(watching.told) == len(names))
        async with follow(kubeconfig, page_objects=2) as listing:
            assert listing.reflector.objects == watching.reflector.objects
        assert (set(watching.told), watching.reflector.lists) == (names, 1)
        assert await watching.reflector.is_gone("never")
        assert not await watching.reflector.is_gone("paged-1")


async def test_write_with_stale_resource_version_is_rejected(kubeconfig: Path) -> None:
    async with follow(kubeconfig) as follower:
        api = Writer(follower.client, lambda: True)
        first = await api.create(NODES, node("fenced"))
        second = await api.patch(NODES, first, {"spec": {"unschedulable": True}})
        assert await api.patch(NODES, second, {"spec": {"unschedulable": True}}) == second
        for stale in (
            api.create(NODES, node("fenced")),
            api.patch(NODES, first, {"spec": None}),
            api.delete(NODES, first),
        ):
            with pytest.raises(Conflict):
                await stale
        await api.delete(NODES, second)
        with pytest.raises(NotFound):
            await api.patch(NODES, second, {})


async def test_status_subresource_merges_conditions_by_type(kubeconfig: Path) -> None:
    async with follow(kubeconfig) as follower:
        api = Writer(follower.client, lambda: True)
        known = await api.create(NODES, node("conditioned"))
        for kind, of in (("A", "status"), ("B", "status"), ("C", "")):
            status: dict[str, object] = {"status": {"conditions": [{"type": kind, "status": "True"}]}}
            known = await api.patch(NODES, known, status, of=of, way=Patch.STRATEGIC)
        found = await follower.client.call(Request("GET", NODES.path("conditioned")), dict)
        assert {each["type"] for each in found["status"]["conditions"]} == {"A", "B"}


async def test_kubernetes_watch_of_unchanged_resource_resumes_without_relist(kubeconfig: Path) -> None:
    async with follow(kubeconfig) as busy:
        await Writer(busy.client, lambda: True).create(NODES, node("later-than-any-namespace"))
    async with follow(kubeconfig, watch_seconds=1) as quiet:
        await wait_until(lambda: quiet.client.requests > 6)
        assert quiet.reflector.lists == 1


async def test_reflector_catches_up_after_api_server_kill(apiserver: ApiServer) -> None:
    async with follow(apiserver.kubeconfig) as follower:
        apiserver.process.kill()
        await wait_until(lambda: follower.reflector.problem)
        await asyncio.to_thread(apiserver.process.start)
        await asyncio.to_thread(apiserver.apply, namespace("afterwards"))
        await wait_until(lambda: follower.told)
        assert follower.told == ["afterwards"]
