"""Tests the taint, condition and deletion of Kubernetes Nodes, with a real ipam and fake agents."""

import pytest
from aiohttp import web

from cilia.contracts.agent import AgentState
from cilia.contracts.ids import NodeName
from cilia.contracts.ipam import Registered, RegisterNode
from cilia.contracts.keys import Keys
from cilia.runtime.errors import Refused
from cilia.store.replica.rebuild import begin_recovery, read_history
from laboratory.kubernetes.agents import STALE, agent, register
from laboratory.kubernetes.fake_api.objects import node
from laboratory.kubernetes.fake_api.server import Call, FakeApiServer
from laboratory.kubernetes.fake_api.storage import Json
from laboratory.programs.services import Harness
from laboratory.wait import wait_until
from services.ipam import recovery
from services.ipam.cache import read_node
from services.kubernetes.nodes.marks import TAINT

OURS = {"key": TAINT, "value": "true", "effect": "NoExecute"}
OTHERS = {"key": "example.org/maintenance", "effect": "NoExecute", "timeAdded": "2026-01-01T00:00:00Z"}
READY = {"type": "Ready", "status": "True"}


def tainted(name: str, *taints: Json) -> Json:
    return node(name) | {"spec": {"taints": list(taints)}}


def taints(api: FakeApiServer, name: str) -> list[Json]:
    return list(api.get("Node", name)["spec"].get("taints", ()))


def conditions(api: FakeApiServer, name: str) -> dict[str, str]:
    return {each["type"]: each["status"] for each in api.get("Node", name).get("status", {}).get("conditions", ())}


def patches(api: FakeApiServer) -> list[tuple[str, str]]:
    return [(call.key, call.of) for call in api.writes if call.plural == "nodes"]


async def test_node_taint_is_removed_when_agent_is_ready_even_if_added_again(
    stage: Harness, api: FakeApiServer
) -> None:
    """The taint stays until pods can be connected; if it is added again, it is removed again."""
    unavailable = {"conditions": [READY, {"type": "NetworkUnavailable", "status": "True"}]}
    api.apply(tainted("one.example.org", OTHERS, OURS) | {"status": unavailable}, tainted("alone", OURS))
    async with (
        stage.inside("ipam"),
        stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig)),
        agent(stage.bus, "one.example.org", state=AgentState.STARTING) as one,
    ):
        await wait_until(lambda: one.asked >= 1)
        one.state, asked = AgentState.DEGRADED, one.asked
        await wait_until(lambda: one.asked >= asked + 2)
        assert patches(api) == []
        one.state = AgentState.READY
        await wait_until(lambda: taints(api, "one.example.org") == [OTHERS])
        assert conditions(api, "one.example.org") == {"Ready": "True", "NetworkUnavailable": "False"}
        api.apply(tainted("one.example.org", OURS))
        await wait_until(lambda: not taints(api, "one.example.org"))
    assert patches(api).count(("one.example.org", "status")) == 1
    assert taints(api, "alone") == [OURS]


async def test_concurrently_added_third_party_taint_is_kept(stage: Harness, api: FakeApiServer) -> None:
    """Taints of other controllers survive concurrent edits."""

    async def come_first(call: Call, _: web.BaseRequest) -> None:
        if (call.verb, call.plural, call.of) == ("patch", "nodes", ""):
            api.faults.clear()
            api.apply(tainted("one", OURS, OTHERS))

    api.apply(tainted("one", OURS))
    api.faults.append(come_first)
    api.refuse("patch", "nodes", 500)
    api.faults.reverse()
    async with (
        stage.inside("ipam"),
        stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig)),
        agent(stage.bus, "one"),
    ):
        await wait_until(lambda: OURS not in taints(api, "one"))
    assert taints(api, "one") == [OTHERS]


async def test_agent_of_untainted_node_is_not_polled(stage: Harness, api: FakeApiServer) -> None:
    well = {"status": {"conditions": [{"type": "NetworkUnavailable", "status": "False"}]}}
    api.apply(node("a-well") | well, tainted("new", OURS) | well)
    async with (
        stage.inside("ipam"),
        agent(stage.bus, "a-well") as first,
        agent(stage.bus, "new", 2),
    ):
        first.asked = 0  # ipam checks whether an agent that is still starting is of an older release
        async with stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig)):
            await wait_until(lambda: not taints(api, "new"))
        assert (first.asked, patches(api)) == (0, [("new", "")])


async def test_node_is_tainted_while_its_agent_is_unresponsive(stage: Harness, api: FakeApiServer) -> None:
    """With ``retaint`` set, the taint returns while the agent is down."""
    api.apply(tainted("one", OTHERS, OURS))
    async with (
        stage.inside("ipam", **STALE),
        stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig), retaint="true"),
    ):
        async with agent(stage.bus, "one"):
            await wait_until(lambda: taints(api, "one") == [OTHERS])
        await wait_until(lambda: taints(api, "one") == [OTHERS, OURS | {"effect": "NoSchedule"}])
        async with agent(stage.bus, "one"):
            await wait_until(lambda: taints(api, "one") == [OTHERS])


async def test_node_is_removed_only_if_unresponsive_and_deleted_in_kubernetes(
    stage: Harness, api: FakeApiServer
) -> None:
    async def hide(call: Call, _: web.BaseRequest) -> web.Response | None:
        if (call.verb, call.plural) != ("list", "nodes"):
            return None
        items = [api.get("Node", "silent")]
        return web.json_response({"metadata": {"resourceVersion": str(api.storage.version)}, "items": items})

    async def is_removed() -> bool:
        return "deleted-example-org" not in await stage.nodes()

    api.apply(node("silent"), node("unlisted"))
    api.faults.append(hide)
    async with stage.inside("ipam", **STALE), agent(stage.bus, "alive"):
        for number, name in enumerate(("deleted.example.org", "silent", "unlisted"), 2):
            await register(stage.bus, name, number)
        await register(stage.bus, "foreign", 9, of_kubernetes=False)
        async with stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig)):
            await wait_until(lambda: sum(call[:3] == ("get", "nodes", "unlisted") for call in api.calls) >= 2)
            await wait_until(is_removed)
        assert await stage.nodes() == {"alive", "silent", "unlisted", "foreign"}
    assert patches(api) == []


async def test_agent_cannot_register_as_another_kubernetes_node(stage: Harness) -> None:
    async with stage.inside("ipam"):
        await register(stage.bus, "one")
        forged = RegisterNode(NodeName("two"), "192.0.2.2", in_kubernetes="one")
        with pytest.raises(Refused, match="is not the Kubernetes Node name of node 'two'"):
            await stage.bus.request(stage.bus.subjects.request("ipam", "register"), forged, Registered)


async def test_deleted_node_without_agent_is_removed_before_it_is_stale(stage: Harness, api: FakeApiServer) -> None:
    async def is_removed() -> bool:
        return not await stage.nodes()

    async with stage.inside("ipam", stale_seconds="600"):
        await register(stage.bus, "destroyed")
        async with stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig)):
            await wait_until(is_removed)


async def test_new_machine_takes_over_the_name_of_a_stale_node(stage: Harness) -> None:
    async with stage.inside("ipam", stale_seconds="600"):
        old = await register(stage.bus, "one")
        with pytest.raises(Refused, match=r"192\.0\.2\.2 claims"):
            await register(stage.bus, "one", 2)
    async with stage.inside("ipam", **STALE):
        await wait_until(stage.stale)
        new = await register(stage.bus, "one", 2)
    assert (new.node.ipv4, new.incarnation > old.incarnation) == ("192.0.2.2", True)


async def test_rebuild_waits_for_no_lost_node_and_keeps_the_blocks_of_existing_nodes(stage, api, monkeypatch) -> None:
    async def is_only_unreachable_left() -> bool:
        rows = [read_node(each.value) for each in (await stage.kvstore.range(Keys(stage.cluster).nodes))[0]]
        return [(row.is_absent, row.pod_cidrs) for row in rows] == [(True, unreachable.node.pod_cidrs)]

    monkeypatch.setattr(recovery, "LATE_SECONDS", 600)
    api.apply(node("unreachable") | {"status": {"conditions": [READY | {"status": "Unknown"}]}})
    async with stage.inside("ipam"):
        unreachable = await register(stage.bus, "unreachable")
        await register(stage.bus, "deleted", 2)
    for _ in range(2):
        await begin_recovery(stage.kvstore, Keys(stage.cluster), after_history=3, has_saved_state=True)
    async with stage.inside("ipam"), stage.inside("kubernetes", api_kubeconfig=str(api.kubeconfig)):
        await wait_until(is_only_unreachable_left)
    assert await read_history(stage.kvstore, Keys(stage.cluster)) == 13
