"""Tests the agent API's responses about endpoints, policies, prefixes and maps."""

import asyncio
from collections.abc import Iterable, Mapping
from typing import Any, cast

import pytest

from cilia.contracts.agent import AwaitPrefixes, EndpointReference, EndpointState, MapQuery
from cilia.contracts.ids import Identity, NodeName, Revision
from cilia.contracts.messages import Empty, ProblemCode
from cilia.contracts.recovery import Checkpoint
from cilia.contracts.tables import PolicyEntry, PolicyKey
from cilia.runtime.errors import Refused
from services.agent.core.api.calls import Api
from services.agent.core.endpoint.subsystem import EndpointSubsystem
from services.agent.core.ipcache.subsystem import IpcacheSubsystem
from services.agent.core.policy.reconciler import PolicyReconciler
from tests.fakes.clock import in_fake_time, now
from tests.unit.agent.core.endpoint.node import WEB, Node, request
from tests.unit.agent.maps import FakeObjects

KEY, ENTRY = PolicyKey(False, Identity(301), 6, 80, 16), PolicyEntry(False, 5, 9)


class FakePolicy:
    def __init__(self, node: Node) -> None:
        self._node = node
        self.realised: Mapping[Identity, Revision] = {WEB: Revision(12)}
        self.refused: dict[Identity, Exception] = {}

    def is_enforced(self, identity: Identity) -> bool:
        return self._node.kernel.is_enforced(identity)

    def read(self, identity: Identity) -> dict[PolicyKey, PolicyEntry]:
        return {KEY: ENTRY} if identity == WEB else {}


class FakeIpcache:
    def __init__(self) -> None:
        self.waits = 1.0
        self.reconciler = self

    async def wait_prefixes(self, _cidrs: Iterable[str]) -> None:
        await asyncio.sleep(self.waits)


class Setting:
    """The API over a node in memory."""

    def __init__(self, policy: PolicyReconciler | None = None) -> None:
        self.node, self.ipcache = Node(), FakeIpcache()
        api = Api(
            NodeName("node1"),
            endpoints=cast(EndpointSubsystem, self.node),
            policy=policy or cast(PolicyReconciler, FakePolicy(self.node)),
            ipcache=cast(IpcacheSubsystem, self.ipcache),
            checkpoint=Checkpoint,
            objects=FakeObjects().loaded,
            status=cast(Any, None),
            readers=cast(Any, None),
        )
        self.calls = api.calls()

    async def call(self, name: str, message: Any = None) -> Any:
        kind, answer = self.calls[name]
        asked = Empty() if message is None else message
        assert isinstance(asked, kind)
        return await answer(asked)

    async def refused(self, name: str, message: Any) -> tuple[ProblemCode, str]:
        with pytest.raises(Refused) as caught:
            await self.call(name, message)
        return caught.value.problem.code, caught.value.problem.field


def named(name: str) -> EndpointReference:
    return EndpointReference(namespace="default", name=name)


@in_fake_time
async def test_endpoint_create_response_has_node_state_and_policy_revision() -> None:
    setting = Setting()
    made = await setting.call("endpoint-create", request("web"))
    assert (made.node, made.state, made.identity, made.policy_revision) == ("node1", EndpointState.READY, WEB, 12)
    assert (made.ipv4, made.gateway, made.host_interface) == ("10.1.0.2", "10.1.0.1", "lxc1")
    assert await setting.call("endpoint-get", named("web")) == made
    assert (await setting.call("endpoint-list")).endpoints == (made,)


@in_fake_time
async def test_invalid_endpoint_create_request_is_rejected_without_side_effects() -> None:
    setting = Setting()
    assert await setting.refused("endpoint-create", request("Web")) == (ProblemCode.INVALID, "name")
    assert await setting.refused("endpoint-create", request(netns="")) == (ProblemCode.INVALID, "netns")
    assert await setting.refused("endpoint-create", request(timeout_seconds=0)) == (
        ProblemCode.INVALID,
        "timeout_seconds",
    )
    assert setting.node.kernel.journal == []


@in_fake_time
async def test_endpoint_status_lists_nodes_unaware_of_its_identity() -> None:
    setting = Setting()
    created = await setting.call("endpoint-create", request("web"))
    assert (created.known_everywhere, created.unaware_nodes) == (True, ())
    setting.node.services.unaware[created.identity] = (NodeName("node2"),)
    told = await setting.call("endpoint-get", EndpointReference(id=created.id))
    assert (told.known_everywhere, told.unaware_nodes) == (False, ("node2",))


@in_fake_time
async def test_endpoint_state_reflects_policy_enforcement() -> None:
    setting = Setting()
    await setting.call("endpoint-create", request("web"))
    setting.node.kernel.policies[WEB] = False
    assert (await setting.call("endpoint-get", named("web"))).state is EndpointState.WAITING_FOR_POLICY
    setting.node.services.withdraws = False
    await setting.call("endpoint-delete", named("web"))
    assert (await setting.call("endpoint-get", named("web"))).state is EndpointState.DISCONNECTING


@in_fake_time
async def test_agent_api_returns_policy_map_entries_from_kernel() -> None:
    setting = Setting()
    await setting.call("endpoint-create", request("web"))
    found = await setting.call("policy-get", named("web"))
    assert (found.identity, found.revision) == (WEB, 12)
    assert [(rule.key, rule.entry) for rule in found.rules] == [(KEY, ENTRY)]


@pytest.mark.parametrize("call", ["endpoint-get", "endpoint-place", "policy-get"])
@in_fake_time
async def test_unknown_endpoint_returns_not_found(call: str) -> None:
    assert await Setting().refused(call, named("db")) == (ProblemCode.NOT_FOUND, "name")


@in_fake_time
async def test_deleting_missing_endpoint_succeeds() -> None:
    assert await Setting().call("endpoint-delete", named("db")) == Empty()


@in_fake_time
async def test_agent_api_wait_for_cidr_programming_respects_request_timeout() -> None:
    setting = Setting()
    assert await setting.call("prefixes-wait", AwaitPrefixes(("10.0.0.0/8",), 2.0)) == Empty()
    setting.ipcache.waits = 60
    refused = await setting.refused("prefixes-wait", AwaitPrefixes(("10.0.0.0/8",), 2.0))
    assert refused == (ProblemCode.UNAVAILABLE, "timeout_seconds")
    assert now() == 3


@in_fake_time
async def test_unknown_bpf_map_error_lists_known_maps() -> None:
    setting = Setting()
    with pytest.raises(Refused, match=r"unknown map 'cilia_x'; known maps: cilia_.*cilia_ct4") as caught:
        await setting.call("map-get", MapQuery("cilia_x"))
    assert (caught.value.problem.code, caught.value.problem.field) == (ProblemCode.NOT_FOUND, "name")


@in_fake_time
async def test_endpoint_status_shows_traffic_block_and_nodes_yet_to_confirm_pod(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    setting = Setting()
    made = await setting.call("endpoint-create", request("web"))
    assert (made.is_blocked, made.held_for, made.policy_problem) == (False, (), "")
    await setting.node.lifecycle.block(made.id)
    monkeypatch.setattr(setting.node.holds, "awaited_nodes", lambda _: ("node2",))
    found = await setting.call("endpoint-get", named("web"))
    assert (found.is_blocked, found.held_for) == (True, ("node2",))
