"""Tests that the operator reports cluster problems and clears them again, with real etcd
and NATS.
"""

import asyncio

import msgspec

from cilia.contracts.keys import Keys
from cilia.contracts.tables import FINDINGS, ONE_SHARD, PolicyObject
from cilia.table.subscriber import TableSubscriber
from laboratory.command_line import cilia
from laboratory.programs.services import Harness
from laboratory.requests import register
from laboratory.wait import wait_until
from tests.unit.agent.loops import running

UNREADABLE = PolicyObject("CiliumNetworkPolicy", "shop", "web", '{"kind": "of a later version"}')


async def test_operator_reports_cluster_problem_until_it_is_resolved(stage: Harness) -> None:
    keys, table = Keys(stage.cluster), TableSubscriber(stage.bus, FINDINGS, [ONE_SHARD])
    async with (
        stage.inside("ipam", pools="default=10.1.0.0/27/28"),
        stage.inside("operator", round_seconds="0.1"),
        running(table.run),
    ):
        await register(stage.bus, "n1")
        await register(stage.bus, "n2")
        await stage.kvstore.put(keys.policy("CiliumNetworkPolicy/shop/web"), msgspec.json.encode(UNREADABLE))

        def told() -> set[str]:
            return set(table.rows(ONE_SHARD))

        await wait_until(lambda: told() == {"pool/default", "policy/CiliumNetworkPolicy/shop/web"})
        assert "2 of the 2 blocks" in table.rows(ONE_SHARD)["pool/default"].text
        await stage.kvstore.delete(keys.policy("CiliumNetworkPolicy/shop/web"))
        await wait_until(lambda: told() == {"pool/default"})


async def test_cilia_status_warns_about_an_etcd_that_does_not_compact_until_it_does(stage: Harness) -> None:
    table = TableSubscriber(stage.bus, FINDINGS, [ONE_SHARD])

    async def write() -> None:
        while True:
            await stage.kvstore.put("elsewhere", b"")
            await asyncio.sleep(0.1)

    async def compact() -> None:
        while True:
            await stage.kvstore.compact(await stage.kvstore.put("elsewhere", b""))
            await asyncio.sleep(0.1)

    async with stage.inside("operator", round_seconds="0.1", compaction_hours="0.0001"), running(table.run):
        async with running(write):
            await wait_until(lambda: "compaction/etcd" in table.rows(ONE_SHARD))
        shown = await asyncio.to_thread(cilia, "status", "--nats", stage.nats.url, "--cluster", stage.cluster)
        assert "compaction WARNING etcd: has not compacted its history" in " ".join(shown.stdout.split())
        async with running(compact):
            await wait_until(lambda: not table.rows(ONE_SHARD))
