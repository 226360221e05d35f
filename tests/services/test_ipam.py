import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from ipaddress import ip_network

import msgspec
import pytest
from msgspec import structs

from cilia.bus.rpc.calls import serve_node
from cilia.contracts.agent import AGENT_STATUS, AgentStatus
from cilia.contracts.ids import EndpointId, Identity, Incarnation, NodeName
from cilia.contracts.ipam import (
    Granted,
    GrowBlocks,
    Heartbeat,
    Registered,
    RegisterNode,
    ShrinkBlocks,
    TellAddresses,
    UnregisterNode,
)
from cilia.contracts.keys import Keys
from cilia.contracts.messages import Empty, Revised
from cilia.contracts.tables import Endpoint
from cilia.runtime.errors import BadConfig, Refused
from laboratory.programs.services import Harness
from laboratory.requests import ask, publish, register
from tests.fakes.clock import end
from tests.fakes.probes import probing_agent

SMALL = {"pools": "default=10.244.0.0/24/26"}
DUAL = {"pools": "default=10.244.0.0/16/26,six=fd00::/48/64"}
DYING = {"stale_seconds": "0.5", "dead_seconds": "1"}
N1 = NodeName("n1")


async def unregister(stage: Harness, name: str) -> None:
    await ask(stage.bus, "ipam", "unregister", UnregisterNode(NodeName(name)), Revised)


async def nothing() -> None:
    """Do nothing."""


async def until(
    read: Callable[[], Awaitable[set[str]]], wanted: set[str], meanwhile: Callable[[], Awaitable[None]] = nothing
) -> None:
    async with asyncio.timeout(60):
        while await read() != wanted:
            await meanwhile()
            await asyncio.sleep(0.05)


async def beat(stage: Harness, node: Registered) -> None:
    await ask(stage.bus, "ipam", "heartbeat", Heartbeat(node.node.name, node.incarnation), Empty)


@asynccontextmanager
async def witnessing(stage: Harness, name: str, *, unreachable: str) -> AsyncIterator[None]:
    """Respond as the agent of a node whose probes of another node fail."""

    async def status(_: Empty) -> AgentStatus:
        return probing_agent(name, unreachable=[unreachable])

    task = asyncio.create_task(serve_node(stage.bus, NodeName(name), AGENT_STATUS.handled_by(status)))
    try:
        yield
    finally:
        await end(task)


async def grow(stage: Harness, node: Registered) -> str:
    return (await ask(stage.bus, "ipam", "grow", GrowBlocks(node.node.name, node.incarnation), Granted)).cidr


async def test_nodes_registering_concurrently_with_two_ipam_replicas_get_disjoint_cidrs(stage: Harness) -> None:
    async with stage.service("ipam", "a"), stage.inside("ipam", "b"):
        nodes = await asyncio.gather(*(register(stage.bus, f"n{i}", f"192.0.2.{i}") for i in range(1, 61)))
        blocks = [ip_network(cidr) for node in nodes for cidr in node.node.pod_cidrs]
        assert len(set(blocks)) == 60
        assert all(block.subnet_of(ip_network("10.244.0.0/16")) for block in blocks)  # type: ignore[arg-type]


async def test_reregistered_node_keeps_its_registration_id_and_pod_cidrs(stage: Harness) -> None:
    async with stage.inside("ipam", "a"), stage.inside("ipam", "b"):
        first = await register(stage.bus, "n1")
        again = await asyncio.gather(*(register(stage.bus, "n1") for _ in range(10)))
        assert {(each.incarnation, each.node) for each in again} == {(first.incarnation, first.node)}
        request = RegisterNode(N1, "192.0.2.1", labels=("zone=a",))
        labelled = await ask(stage.bus, "ipam", "register", request, Registered)
        assert (labelled.incarnation, labelled.node.pod_cidrs) == (first.incarnation, first.node.pod_cidrs)
        assert labelled.node.labels == ("zone=a",)


async def test_extending_ipam_pool_gives_existing_nodes_pod_cidrs_from_new_range(stage: Harness) -> None:
    async with stage.inside("ipam", "a", pools="default=10.1.0.0/25/26"):
        node = await register(stage.bus, "n1")
        await grow(stage, node)
        with pytest.raises(Refused, match="is exhausted: all 2 blocks"):
            await grow(stage, node)
        async with stage.inside("ipam", "b", pools="default=10.1.0.0/25+10.9.0.0/25/26"):
            blocks = set[str]()
            while len(blocks) < 2:
                with suppress(Refused):  # by the replica that hasn't heard of it yet
                    blocks.add(await grow(stage, node))
            assert blocks == {"10.9.0.0/26", "10.9.0.64/26"}
            with pytest.raises(Refused, match=r"all 4 blocks of /26 in 10\.1\.0\.0/25, 10\.9\.0\.0/25"):
                await grow(stage, node)


async def tell(stage: Harness, node: Registered, *addresses: str) -> Revised:
    request = TellAddresses(node.node.name, node.incarnation, addresses)
    return await ask(stage.bus, "ipam", "addresses", request, Revised)


async def test_node_addresses_are_stored_and_survive_reregistration(stage: Harness) -> None:
    async with stage.inside("ipam", "a"), stage.inside("ipam", "b"):
        first = await register(stage.bus, "n1")
        told = await tell(stage, first, "192.0.2.1", "2001:db8::1")
        assert await tell(stage, first, "192.0.2.1", "2001:db8::1") == told, "nothing was written"
        again = await register(stage.bus, "n1")
        assert again.node.addresses == ("192.0.2.1", "2001:db8::1")
        assert again.node.pod_cidrs == first.node.pod_cidrs
        await tell(stage, first)
        assert (await register(stage.bus, "n1")).node.addresses == ()


async def test_invalid_node_addresses_are_rejected(stage: Harness) -> None:
    async with stage.inside("ipam"):
        node = await register(stage.bus, "n1")
        with pytest.raises(Refused, match=r"addresses: '192\.0\.2'"):
            await tell(stage, node, "192.0.2.1", "192.0.2")
        with pytest.raises(Refused, match="at most 64 addresses are allowed"):
            await tell(stage, node, *(f"192.0.2.{each}" for each in range(65)))
        with pytest.raises(Refused, match="not_found"):
            await tell(stage, structs.replace(node, incarnation=Incarnation(1)), "192.0.2.1")


async def test_duplicate_node_name_error_lists_both_machines(stage: Harness) -> None:
    async with stage.inside("ipam"):
        await register(stage.bus, "n1", "192.0.2.1")
        with pytest.raises(Refused, match=r"conflict: .*'n1'.*192\.0\.2\.1.*192\.0\.2\.9"):
            await register(stage.bus, "n1", "192.0.2.9")


async def test_node_with_its_registration_id_can_reregister_with_new_address(stage: Harness) -> None:
    async with stage.inside("ipam"):
        first = await register(stage.bus, "n1", "192.0.2.1")
        request = RegisterNode(N1, "192.0.2.9", incarnation=first.incarnation)
        moved = await ask(stage.bus, "ipam", "register", request, Registered)
        assert (moved.incarnation, moved.node.ipv4) == (first.incarnation, "192.0.2.9")
        assert moved.node.pod_cidrs == first.node.pod_cidrs


async def test_ipam_pool_exhaustion_error_includes_name_and_size(stage: Harness) -> None:
    async with stage.inside("ipam", **SMALL):
        node = await register(stage.bus, "n1")
        granted = {*node.node.pod_cidrs, *[await grow(stage, node) for _ in range(3)]}
        assert len(granted) == 4
        expected = r"exhausted: pool 'default' is exhausted: all 4 blocks of /26 in 10\.244\.0\.0/24"
        with pytest.raises(Refused, match=expected):
            await grow(stage, node)
        with pytest.raises(Refused, match=expected):
            await register(stage.bus, "n2", "192.0.2.2")


async def test_released_pod_cidr_is_available_to_other_nodes(stage: Harness) -> None:
    async with stage.inside("ipam", **SMALL):
        node = await register(stage.bus, "n1")
        blocks = [await grow(stage, node) for _ in range(3)]
        await ask(stage.bus, "ipam", "shrink", ShrinkBlocks(N1, blocks[1]), Revised)
        again = await register(stage.bus, "n1")
        assert again.node.pod_cidrs == (*node.node.pod_cidrs, blocks[0], blocks[2])
        assert (await register(stage.bus, "n2", "192.0.2.2")).node.pod_cidrs == (blocks[1],)


async def test_node_without_heartbeats_keeps_its_resources_when_marked_stale(stage: Harness) -> None:
    async with stage.inside("ipam", stale_seconds="1", **SMALL), stage.inside("identity"):
        silent = await register(stage.bus, "n1")
        await publish(stage.bus, "n1", 7, silent.incarnation, "app=web")
        await until(stage.stale, {"n1"})
        assert (await stage.nodes(), await stage.endpoints()) == ({"n1"}, {"n1/7"})
        await beat(stage, silent)
        await until(stage.stale, set())
        assert await stage.nodes() == {"n1"}


async def test_node_is_removed_after_long_time_without_heartbeats(stage: Harness) -> None:
    async with (
        stage.inside("ipam", **DYING, **SMALL),
        stage.inside("identity"),
        witnessing(stage, "n1", unreachable="n2"),
    ):
        kept, dead = await register(stage.bus, "n1"), await register(stage.bus, "n2", "192.0.2.2")
        await publish(stage.bus, "n2", 7, dead.incarnation, "app=web")
        await until(stage.nodes, {"n1"}, meanwhile=lambda: beat(stage, kept))
        assert (await stage.endpoints(), await stage.stale()) == (set(), set())
        with pytest.raises(Refused) as caught:
            await beat(stage, dead)
        assert (caught.value.problem.code, caught.value.problem.field) == ("not_found", "incarnation")


async def test_orphaned_endpoints_are_reported_and_then_removed(stage: Harness) -> None:
    keys = Keys(stage.cluster)
    async with stage.inside("ipam", stale_seconds="0.5", dead_seconds="3", **SMALL), stage.inside("identity"):
        living = await register(stage.bus, "n1")
        await publish(stage.bus, "n1", 7, living.incarnation, "app=web")
        (pod,) = await stage.endpoints()
        lost = Endpoint(NodeName("n9"), EndpointId(1), Identity(300), "10.244.0.3", name="lost")
        await stage.kvstore.put(keys.endpoint(lost.node, lost.id), msgspec.json.encode(lost))
        await until(stage.stale, {"n9"}, meanwhile=lambda: beat(stage, living))
        assert len(await stage.endpoints()) == 2
        await until(stage.endpoints, {pod}, meanwhile=lambda: beat(stage, living))
        assert (await stage.nodes(), await stage.stale()) == ({"n1"}, set())


async def test_returning_node_regains_its_ipv4_and_ipv6_pod_cidrs(stage: Harness) -> None:
    async with stage.inside("ipam", **DYING, **DUAL), witnessing(stage, "n2", unreachable="n1"):
        other, first = await register(stage.bus, "n2", "192.0.2.2"), await register(stage.bus, "n1", pool6="six")
        await grow(stage, first)
        blocks = (await register(stage.bus, "n1")).node.pod_cidrs
        await until(stage.nodes, {"n2"}, meanwhile=lambda: beat(stage, other))
        back = await register(stage.bus, "n1", pool6="six")
        assert back.incarnation != first.incarnation
        assert back.node.pod_cidrs == blocks


async def test_pod_cidrs_of_removed_node_are_reassigned_only_as_last_resort(stage: Harness) -> None:
    async with (
        stage.inside("ipam", **DYING, pools="default=10.244.0.0/25/26"),
        witnessing(stage, "n2", unreachable="n1"),
    ):
        other, absent = await register(stage.bus, "n2", "192.0.2.2"), await register(stage.bus, "n1")
        await until(stage.nodes, {"n2"}, meanwhile=lambda: beat(stage, other))
        assert await grow(stage, other) == absent.node.pod_cidrs[0]
        with pytest.raises(Refused, match="exhausted"):
            await register(stage.bus, "n1")


async def test_manual_node_deletion_is_rejected_while_node_is_alive(stage: Harness) -> None:
    async with stage.inside("ipam", stale_seconds="1", **SMALL):
        node = await register(stage.bus, "n1")
        await beat(stage, node)
        request = UnregisterNode(N1, only_stale=True)
        with pytest.raises(Refused, match="conflict: node 'n1' is not stale"):
            await ask(stage.bus, "ipam", "unregister", request, Revised)
        await until(stage.stale, {"n1"})
        await ask(stage.bus, "ipam", "unregister", request, Revised)
        assert (await stage.nodes(), await stage.stale()) == (set(), set())


async def test_unregistering_node_deletes_all_its_ipam_state(stage: Harness) -> None:
    async with stage.inside("ipam", **SMALL):
        for name in ("n1", "n2", "n3", "n4", "n5", "n6"):
            await register(stage.bus, name)
            await unregister(stage, name)
        await unregister(stage, "n6")
        assert await stage.nodes() == set()
        with pytest.raises(Refused) as caught:
            await ask(stage.bus, "ipam", "grow", GrowBlocks(N1, Incarnation(1)), Granted)
        assert (caught.value.problem.code, caught.value.problem.field) == ("not_found", "incarnation")


def families(node: Registered) -> list[int]:
    return [ip_network(cidr).version for cidr in node.node.pod_cidrs]


async def test_node_gets_pod_cidrs_of_requested_ip_families(stage: Harness) -> None:
    async with stage.inside("ipam", **DUAL):
        both = await register(stage.bus, "n1", pool6="six")
        only = await register(stage.bus, "n2", "192.0.2.2", pool="", pool6="six")
        assert (families(both), families(only)) == ([4, 6], [6])
        blocks = [ip_network(cidr) for cidr in (*both.node.pod_cidrs, *only.node.pod_cidrs)]
        assert len(set(blocks)) == 3
        assert all(block.subnet_of(ip_network("fd00::/48")) for block in blocks if block.version == 6)  # type: ignore[arg-type]
        grown = await ask(stage.bus, "ipam", "grow", GrowBlocks(NodeName("n2"), only.incarnation, "six"), Granted)
        assert ip_network(grown.cidr).version == 6
        assert await stage.pools() == {"default", "six"}


async def test_node_adding_ipv6_keeps_its_ipv4_pod_cidrs(stage: Harness) -> None:
    async with stage.inside("ipam", **DUAL):
        before = await register(stage.bus, "n1")
        after, again = await register(stage.bus, "n1", pool6="six"), await register(stage.bus, "n1", pool6="six")
        assert families(after) == [4, 6]
        assert (after.incarnation, after.node.pod_cidrs[0]) == (before.incarnation, before.node.pod_cidrs[0])
        assert again.node == after.node


@pytest.mark.parametrize(
    ("request_", "field"),
    [
        (RegisterNode(NodeName("N.1"), "192.0.2.1"), "node"),
        (RegisterNode(N1, "nowhere"), "ipv4"),
        (RegisterNode(N1, "fd00::1"), "ipv4"),
        (RegisterNode(N1, "192.0.2.1", ipv6="192.0.2.1"), "ipv6"),
        (RegisterNode(N1, "192.0.2.1", pool="nope"), "pool"),
        (RegisterNode(N1, "192.0.2.1", pool=""), "pool"),
        (RegisterNode(N1, "192.0.2.1", pool6="nope"), "pool6"),
        (RegisterNode(N1, "192.0.2.1", pool6="default"), "pool6"),
        (RegisterNode(N1, "192.0.2.1", pool="six"), "pool"),
    ],
)
async def test_invalid_node_registration_error_names_the_field(
    stage: Harness, request_: RegisterNode, field: str
) -> None:
    async with stage.inside("ipam", **DUAL):
        with pytest.raises(Refused) as caught:
            await ask(stage.bus, "ipam", "register", request_, Registered)
        assert caught.value.problem.field == field


async def test_ipam_exits_on_invalid_pools_setting(stage: Harness) -> None:
    async with stage.service("ipam", pools="nonsense") as service:
        assert await service.wait() == 2
        assert "pools" in service.log.read_text()
        assert "nonsense" in service.log.read_text()


@pytest.mark.parametrize("pools", ["default=10.0.0.0/33/34", "default=10.0.0.0/24/16", "nonsense"])
async def test_invalid_ipam_pools_error_names_setting_and_value(stage: Harness, pools: str) -> None:
    with pytest.raises(BadConfig, match=f"pools.*{re.escape(pools)}") as caught:
        await stage.run_inside("ipam", pools=pools)
    assert caught.value.exit_code == 2


async def test_ipam_pool_in_use_can_grow_but_not_move_or_be_overlapped(stage: Harness) -> None:
    async with stage.inside("ipam", pools="default=10.244.0.0/24/26"):
        await register(stage.bus, "n1")
    async with stage.inside("ipam", pools="default=10.244.0.0/16/26"):
        node = (await register(stage.bus, "n2", "192.0.2.2")).node
    pod = Endpoint(node.name, EndpointId(1), Identity(256), str(ip_network(node.pod_cidrs[0])[2]))
    await stage.kvstore.put(Keys(stage.cluster).endpoint(pod.node, pod.id), msgspec.json.encode(pod))
    for pools in ("default=10.99.0.0/16/26", "default=10.244.0.0/16/27", "other=10.244.7.0/24/26"):
        with pytest.raises(BadConfig, match=r"10\.244\.0\.0/16") as caught:
            await stage.run_inside("ipam", pools=pools)
        assert caught.value.exit_code == 2


async def test_ipam_keeps_serving_when_one_of_two_replicas_is_killed(stage: Harness) -> None:
    async with stage.service("ipam", "a") as victim, stage.inside("ipam", "b"):
        first = await register(stage.bus, "n1")
        await victim.kill()
        again = await register(stage.bus, "n1")
        assert (again.incarnation, again.node.pod_cidrs) == (first.incarnation, first.node.pod_cidrs)
        assert len(await grow(stage, again)) > 0


async def test_unused_ipam_pool_is_replaced_even_if_it_takes_several_etcd_transactions(stage: Harness) -> None:
    async def register_all() -> list[Registered]:
        return await asyncio.gather(*(register(stage.bus, f"n{i}", f"192.0.2.{i}") for i in range(1, 141)))

    async with stage.inside("ipam", pools="default=10.0.0.0/8/24"):
        before = await register_all()
    async with stage.inside("ipam", pools="default=172.20.0.0/16/26"):
        after = await register_all()
        await register(stage.bus, "late", "10.0.0.11")
    assert [each.incarnation for each in after] == [each.incarnation for each in before]
    assert [cidr[:7] for each in after for cidr in each.node.pod_cidrs] == ["172.20."] * 140
