"""Tests that full BPF maps cause no partial update and let no denied packet pass."""

import pytest

from laboratory.wait import wait_until
from services.agent.features.node_health.link import HEALTH_DEVICE
from tests.cluster.agent.node import Node, until
from tests.cluster.agent.test_agent import answered, devices, ping

pytestmark = pytest.mark.cluster


async def test_pod_is_rejected_and_rolled_back_when_bpf_map_is_full(node: Node) -> None:
    await node.start(maps_endpoints=1, health_endpoint="true")  # and two for the health endpoint
    await wait_until(lambda: HEALTH_DEVICE in devices())
    web, db = await node.add_pod("web"), await node.add_pod("db")
    before = devices()
    problem = await node.add_pod("late")
    assert problem["code"] == "exhausted"
    assert "cilia_endpoints" in problem["message"]
    assert devices() == before
    assert {pod["id"] for pod in (await node.call("endpoint-list"))["endpoints"]} == {web["id"], db["id"]}
    assert answered(ping(web, db, "-c3", "-i0.05", "-W1")) == 3
    await node.call("endpoint-delete", namespace="default", name="db")
    late = await node.add_pod("late")
    assert answered(ping(web, late, "-c3", "-i0.05", "-W1")) == 3


async def test_full_ipcache_is_reported_and_synced_once_space_is_free(node: Node) -> None:
    await node.start()
    web = await node.add_pod("web")
    room = 1 + len((await node.call("map-get", name="cilia_ipcache"))["entries"])
    node.kill()
    await node.start(maps_ipcache=room)
    others = [await node.add_pod(f"more{number}") for number in range(3)]

    async def reason() -> str:
        loops = (await node.call("status"))["loops"]
        return str(next(loop["last_error"] for loop in loops if loop["name"] == "ipcache"))

    assert "failed to update map cilia_ipcache" in await until(reason)
    for other in others:
        await node.call("endpoint-delete", namespace="default", name=other["name"])
    await until(reason, gone=True)
    held = [key["address"] for key, _ in (await node.call("map-get", name="cilia_ipcache"))["entries"]]
    assert web["ipv4"] in held
