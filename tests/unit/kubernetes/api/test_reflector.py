"""Tests the list-and-watch reflector against a fake API server, in cases that other clients got
wrong.
"""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest
from aiohttp import web

from laboratory.kubernetes.fake_api.objects import namespace
from laboratory.kubernetes.fake_api.server import Call, FakeApiServer, line
from laboratory.kubernetes.fake_api.storage import Refusal
from laboratory.wait import wait_until
from services.kubernetes.api.client import connect_api
from services.kubernetes.api.config import ApiConfig
from services.kubernetes.api.errors import NotFound
from services.kubernetes.api.reflector import Reflector
from services.kubernetes.api.resources import PODS
from services.kubernetes.workloads.pods import read_pod
from tests.fakes.clock import end
from tests.unit.kubernetes.api.following import follow

RECORDED = Path(__file__).parent / "recorded"


def watches(api: FakeApiServer) -> list[Call]:
    return [call for call in api.calls if call.verb == "watch"]


def answer_once(api: FakeApiServer, is_meant: Callable[[Call], bool], body: bytes, status: int = 200) -> None:
    async def fault(call: Call, _: web.BaseRequest) -> web.StreamResponse | None:
        if not is_meant(call):
            return None
        api.faults.remove(fault)
        return web.Response(body=body, status=status)

    api.faults.append(fault)


async def test_kubernetes_watch_starts_at_list_resource_version_and_resumes_at_bookmark(api: FakeApiServer) -> None:
    api.apply(namespace("c"), namespace("b"), namespace("a"), {"kind": "Node", "metadata": {"name": "other"}})
    async with follow(api.kubeconfig, page_objects=2) as follower:
        assert watches(api)[0].query["resourceVersion"] == str(api.storage.version)
        api.delete("Node", "other")
        clock = asyncio.get_running_loop().time
        before = clock()
        api.bookmark()
        await wait_until(lambda: clock() - follower.reflector.age_seconds > before)
        api.storage.compact()
        api.cut()
        await wait_until(lambda: len(watches(api)) == 2)
        assert watches(api)[1].query["resourceVersion"] == str(api.storage.version)
        assert (follower.reflector.lists, follower.told, set(follower.reflector.objects)) == (1, [], {"a", "b", "c"})


GONE = Refusal(410, "Expired").status
ANSWERS = {
    "410 as the status": (b"{}", 410),
    "410 as an event": (line("ERROR", GONE), 200),
    "410 in the midst": (
        line("MODIFIED", {"metadata": {"name": "same", "resourceVersion": "2"}}) + line("ERROR", GONE),
        200,
    ),
    "429": (b"{}", 429),
    "500": (b"<html>", 500),
    "half a line": (line("DELETED", {"metadata": {"name": "same", "resourceVersion": "99"}})[:-9], 200),
    "no JSON": (b"<html>\n", 200),
    "no metadata": (line("DELETED", {}), 200),
    "nothing": (b"", 200),
}


@pytest.mark.parametrize(("body", "status"), ANSWERS.values(), ids=ANSWERS)
async def test_relist_after_expired_kubernetes_watch_emits_only_differences(
    api: FakeApiServer, body: bytes, status: int
) -> None:
    """After a watch expires, only the differences between the new list and the cache are sent."""
    api.apply(namespace("same"), namespace("goes"), namespace("changes"))
    async with follow(api.kubeconfig, page_objects=2) as follower:
        answer_once(api, lambda call: call.verb == "watch", body, status)
        api.cut()
        api.delete("Namespace", "goes")
        api.apply(namespace("changes", v="2"), namespace("comes"))
        await follower.wait_equal(api)
        assert sorted(follower.told) == ["changes", "comes", "goes"]
        assert not api.faults


@pytest.mark.parametrize(
    ("body", "status"), [(b"{}", 410), (b"{}", 200), (b'{"metadata":{"resourceVersion":"9"},"items":[', 200)]
)
async def test_interrupted_kubernetes_list_deletes_no_cached_objects(
    api: FakeApiServer, body: bytes, status: int
) -> None:
    api.apply(*(namespace(name) for name in "abcde"))
    async with follow(api.kubeconfig, page_objects=2) as follower:
        answer_once(api, lambda call: "continue" in call.query, body, status)
        api.cut()
        api.apply(namespace("f"))
        api.storage.compact()
        await follower.wait_equal(api)
        assert (follower.told, api.faults) == (["f"], [])


async def test_reflector_does_not_treat_object_wrongly_omitted_from_list_as_deleted(api: FakeApiServer) -> None:
    api.apply(namespace("there"))
    answer_once(api, lambda call: call.verb == "list", b'{"metadata":{"resourceVersion":"2"},"items":null}')
    async with follow(api.kubeconfig, watch_seconds=1) as follower:
        assert not follower.reflector.objects
        assert not await follower.reflector.is_gone("there")
        assert await follower.reflector.is_gone("never")
        answer_once(api, lambda call: call.verb == "get", b"404 page not found", 404)
        with pytest.raises(NotFound):
            await follower.reflector.is_gone("there")
        await follower.wait_equal(api)


async def test_stalled_kubernetes_watch_is_restarted(api: FakeApiServer) -> None:
    """The connection stays open but delivers no data."""
    async with follow(api.kubeconfig, watch_seconds=1, request_seconds=0.5) as follower:
        api.is_silent = True
        api.apply(namespace("missed"))
        opened = len(watches(api))
        await wait_until(lambda: len(watches(api)) > opened + 1)
        await asyncio.sleep(0.1)
        assert follower.reflector.problem, "a watch that opens proves nothing"
        assert follower.reflector.age_seconds > 1
        assert not follower.reflector.objects
        api.is_silent = False
        await follower.wait_equal(api)


async def test_parser_exception_terminates_reflector(api: FakeApiServer) -> None:
    """A replica must not keep running after the watch of one resource kind has died."""
    api.apply({"kind": "Pod", "metadata": {"namespace": "a", "name": "b"}})
    async with connect_api(ApiConfig(kubeconfig=str(api.kubeconfig))) as client:
        with pytest.raises(ZeroDivisionError):
            await Reflector(client, PODS, lambda _: 1 / 0).run()


async def test_reflector_relists_after_api_server_is_restored_from_backup(api: FakeApiServer) -> None:
    api.apply(namespace("old"))
    restore = api.storage.backup()
    async with follow(api.kubeconfig) as follower:
        api.apply(namespace("lost"), namespace("old", v="2"))
        await follower.wait_equal(api)
        api.cut()
        restore()
        await follower.wait_equal(api)
        assert set(follower.reflector.objects) == {"old"}


async def test_unparsable_kubernetes_object_keeps_old_value_without_blocking_others(api: FakeApiServer) -> None:
    api.apply(namespace("odd", v="1"))
    async with follow(api.kubeconfig) as follower:
        api.apply(
            {"kind": "Namespace", "metadata": {"name": "odd", "labels": {"v": 2}}}, namespace("next", big="x" * 2**21)
        )
        await wait_until(lambda: follower.told)
        assert (follower.told, follower.reflector.objects["odd"]) == (["next"], (("v", "1"),))


async def test_reflector_parses_recorded_api_server_traffic_delivered_byte_by_byte(api: FakeApiServer) -> None:
    """tests/kubernetes/recording.py says what happened, and records it again."""

    async def replay(call: Call, request: web.BaseRequest) -> web.StreamResponse | None:
        if call.query.get("limit") == "1":
            return web.json_response({"metadata": {"resourceVersion": "9999"}, "items": []})
        if not answers:
            await asyncio.Event().wait()
        response, recorded = web.StreamResponse(), (RECORDED / answers.pop(0)).read_bytes()
        await response.prepare(request)
        for start in range(0, len(recorded), 97):
            await response.write(recorded[start : start + 97])
            await asyncio.sleep(0)
        return response

    answers, told = ["page1.json", "page2.json", "watch.jsonl", "expired.jsonl"], list[str]()
    api.faults.append(replay)
    async with connect_api(ApiConfig(kubeconfig=str(api.kubeconfig))) as client:
        pods = Reflector(client, PODS, read_pod)
        with pods.subscribe(told.append):
            running = asyncio.create_task(pods.run())
            await wait_until(lambda: "410" in pods.problem)
            await end(running)
    assert told == ["default/goes", "default/web", "default/web", "default/late", "default/goes"]
    web_pod = pods.objects["default/web"]
    assert (web_pod.node, web_pod.labels, web_pod.named_ports) == ("node-a", (("v", "2"),), (("http", "TCP", 8080),))
    assert set(pods.objects) == {"default/web", "default/late"}
