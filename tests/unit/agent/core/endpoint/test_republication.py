"""Tests republishing endpoints after a node registers. Only changed records are written, with
retries; records without a pod, and pods that lost their address, are removed.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from msgspec.structs import replace

from cilia.contracts.agent import EndpointReference
from cilia.contracts.ids import EndpointId, Identity, Incarnation, Revision
from cilia.contracts.tables import ENDPOINTS, Endpoint, EndpointKey
from cilia.runtime.errors import Unavailable
from services.agent.core.endpoint.republication import MAX_CONCURRENT, OwnRows
from tests.fakes.clock import end, in_fake_time, now, settle
from tests.unit.agent.core.endpoint.node import NODE, Node
from tests.unit.agent.tables import MirroredTable

R2 = Revision(2)


async def pods(node: Node, count: int) -> None:
    node.start("10.1.0.0/24")
    for each in range(count):
        await node.create(f"web{each}", labels={"app": "web"})
    node.services.current = Incarnation(8)
    node.kernel.journal.clear()


async def removed(node: Node, count: int) -> None:
    """Have pods on a node that was declared dead, and is back."""
    await pods(node, count)
    node.services.rows.clear()


async def until_published(node: Node) -> None:
    running = asyncio.create_task(node.republication.run())
    for _ in range(1000):
        await asyncio.sleep(0.1)
        if not node.republication.pending:
            break
    await end(running)


@in_fake_time
async def test_up_to_date_endpoints_are_not_republished() -> None:
    node = Node()
    await pods(node, 3)
    node.republication.compare(R2)
    assert node.republication.pending == 3
    await until_published(node)
    assert node.kernel.journal == []


@in_fake_time
async def test_only_changed_or_missing_endpoints_are_republished() -> None:
    node = Node()
    await pods(node, 3)
    wrong, right, missing = node.services.rows
    node.services.rows[wrong] = replace(node.services.rows[wrong], ipv4="10.9.9.9")
    del node.services.rows[missing]
    node.republication.compare(R2)
    await until_published(node)
    assert sorted(node.kernel.journal) == ["publish web0 for 8", "publish web2 for 8"]
    assert set(node.services.rows) == {wrong, right, missing}


@in_fake_time
async def test_all_endpoints_are_republished_after_node_rejoins() -> None:
    node = Node()
    await removed(node, 3)
    node.republication.compare(R2)
    await until_published(node)
    assert len(node.services.rows) == 3
    assert sorted(node.kernel.journal) == [f"publish web{each} for 8" for each in range(3)]


@in_fake_time
async def test_endpoint_resync_waits_for_cache_to_reach_node_registration_revision() -> None:
    node = Node()
    await removed(node, 1)
    node.services.mirror_revision = 1
    running = asyncio.create_task(node.republication.run())
    node.republication.compare(R2)
    await asyncio.sleep(100)
    assert node.kernel.journal == []
    node.republication.compare(Revision(3))
    node.services.mirror_revision = 2
    node.services.mirrored.notify()
    await asyncio.sleep(100)
    assert node.kernel.journal == []
    node.services.mirror_revision = 3
    node.services.mirrored.notify()
    await settle()
    assert node.kernel.journal == ["publish web0 for 8"]
    await end(running)


@in_fake_time
async def test_orphaned_endpoint_is_unregistered_before_its_id_is_reused() -> None:
    node = Node()
    await pods(node, 1)
    (known,) = node.services.rows.values()
    orphan = EndpointId(known.id + 1)
    node.services.rows[orphan] = replace(known, id=orphan, name="gone")
    node.services.withdraws = False
    node.republication.compare(R2)
    await until_published(node)
    assert node.kernel.journal == [f"withdraw {orphan}"]
    assert (await node.create("next")).id == orphan + 1
    node.services.answer_withdrawals()
    assert set(node.services.rows) == {known.id, orphan + 1}


@in_fake_time
async def test_only_pods_in_reassigned_pod_cidr_are_disconnected() -> None:
    node = Node()
    node.start("10.1.0.0/30", "10.2.0.0/28")
    first, *others = [await node.create(f"web{each}") for each in range(4)]
    assert first.ipv4 == "10.1.0.2"
    node.pool.set_blocks(["10.2.0.0/28"])
    node.republication.compare(R2)
    await until_published(node)
    left = {pod.ipv4 for pod in node.endpoints}
    assert left == {pod.ipv4 for pod in others} - {node.pool.gateways.ipv4}
    assert "10.1.0.2" not in {row.ipv4 for row in node.services.rows.values()}


@in_fake_time
async def test_endpoint_resync_concurrency_is_limited() -> None:
    node = Node()
    await removed(node, MAX_CONCURRENT + 8)
    node.kernel.slow = {"publish": 1}
    node.republication.compare(R2)
    await until_published(node)
    assert 2 <= now() < 3


@in_fake_time
async def test_rejected_endpoint_resync_is_retried_with_backoff() -> None:
    node = Node()
    await removed(node, 1)
    node.kernel.fail = {"publish": Unavailable("identity", "no answer")}
    node.republication.compare(R2)
    running = asyncio.create_task(node.republication.run())
    await asyncio.sleep(30)
    tried = len(node.kernel.journal)
    assert 6 <= tried <= 16
    assert node.republication.pending == 1
    node.kernel.fail = {}
    await asyncio.sleep(10)
    assert node.republication.pending == 0
    await end(running)


@in_fake_time
async def test_endpoint_resync_skips_deleted_pod() -> None:
    node = Node()
    await removed(node, 2)
    node.republication.compare(R2)
    await node.lifecycle.delete(EndpointReference(namespace="default", name="web0"))
    assert node.republication.pending == 1
    await until_published(node)
    assert [row.name for row in node.services.rows.values()] == ["web1"]


@in_fake_time
async def test_endpoint_resync_adopts_reallocated_identity() -> None:
    node = Node()
    await removed(node, 1)
    (labels,) = node.services.identities
    node.services.identities[labels] = Identity(999)
    node.republication.compare(R2)
    await until_published(node)
    (pod,) = node.endpoints
    assert pod.identity == 999
    assert node.kernel.policies == {Identity(999): True}
    assert {entry[0] for entry in node.kernel.table.values()} == {999}


@asynccontextmanager
async def watching(node: Node) -> AsyncIterator[None]:
    """Have a node's rows watched, with what was there at first taken for good."""
    loops = [asyncio.create_task(loop()) for loop in (node.republication.watch, node.republication.run)]
    await asyncio.sleep(10)
    assert node.kernel.journal == []
    yield
    await end(*loops)


@in_fake_time
async def test_orphaned_endpoint_from_late_request_is_unregistered_promptly() -> None:
    node = Node()
    await pods(node, 1)
    async with watching(node):
        (known,) = node.services.rows.values()
        orphan = EndpointId(known.id + 1)
        node.services.change(orphan, replace(known, id=orphan, name="gone"))
        await asyncio.sleep(3)
        assert node.kernel.journal == [f"withdraw {orphan}"]


@in_fake_time
async def test_externally_changed_or_deleted_endpoint_is_republished_promptly() -> None:
    node = Node()
    await pods(node, 2)
    async with watching(node):
        first, second = node.services.rows.values()
        node.services.change(first.id, None)
        node.services.change(second.id, replace(second, ipv4="10.1.0.9"))
        await asyncio.sleep(3)
        assert sorted(node.kernel.journal) == ["publish web0 for 8", "publish web1 for 8"]
        assert {row.id: row for row in (first, second)} == node.services.rows


@in_fake_time
async def test_endpoint_resync_skips_in_flight_create_and_delete() -> None:
    node = Node()
    await pods(node, 1)
    async with watching(node):
        node.kernel.slow = {"policy": 8}
        creating = asyncio.create_task(node.create("slow"))
        node.services.withdraws = False
        deleting = asyncio.create_task(node.lifecycle.delete(EndpointReference(namespace="default", name="web0")))
        for _ in range(6):
            node.services.change(EndpointId(0), None)
            await asyncio.sleep(1)
        assert [each for each in node.kernel.journal if "publish" in each] == ["publish slow for 8"]
        assert len([each for each in node.kernel.journal if "withdraw" in each]) == 1
        creating.cancel()
        await asyncio.gather(creating, deleting, return_exceptions=True)


@in_fake_time
async def test_endpoint_resync_does_not_block_api_calls_on_unregistered_node() -> None:
    node = Node()
    await pods(node, 1)
    async with watching(node):
        node.services.registered.clear()
        (row,) = node.services.rows.values()
        node.services.change(row.id, None)
        await asyncio.sleep(60)
        async with asyncio.timeout(10):
            await node.lifecycle.delete(EndpointReference(namespace="default", name="web0"))


@in_fake_time
async def test_agent_reads_own_endpoint_records_once_cache_reaches_required_revision() -> None:
    table: MirroredTable[EndpointKey, Endpoint] = MirroredTable()
    mine = Endpoint(NODE, EndpointId(7), Identity(300), "10.1.0.2")
    rows = {EndpointKey(mine.node, mine.id): mine}
    reading = asyncio.create_task(OwnRows(table.subscriber, NODE).wait_for_rows(R2))
    shard = ENDPOINTS.shard(EndpointKey(NODE, EndpointId(0)))
    table.commit(rows, shard=shard, sequence=1)
    await settle()
    assert not reading.done()
    table.commit({}, shard=shard, sequence=2)
    assert await reading == {7: mine}


@in_fake_time
async def test_endpoint_resync_restores_workload_owner_that_a_row_lacks() -> None:
    node = Node()
    await pods(node, 1)
    pod = await node.create("web0", labels={"app": "web"}, owner="Deployment/web")  # a repeated request
    node.kernel.journal.clear()
    async with watching(node):
        node.services.change(pod.id, replace(node.services.rows[pod.id], owner=""))
        await asyncio.sleep(60)
        assert node.services.rows[pod.id].owner == "Deployment/web"
