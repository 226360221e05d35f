"""Tests that the agent delivers the table of nodes to its subsystems in batches."""

import asyncio

from cilia.contracts.ids import NodeName
from cilia.contracts.tables import ONE_SHARD, Node
from cilia.table.shard import Change
from services.agent.core.node.feed import BATCH_SIZE, NodeFeed


async def test_node_list_counts_as_synced_only_after_last_batch() -> None:
    rows = {name: Node(name, "192.0.2.1") for name in (NodeName(f"n{each}") for each in range(2 * BATCH_SIZE + 1))}
    feed, seen = NodeFeed(), list[tuple[int, list[NodeName], bool]]()
    complete = asyncio.create_task(feed.wait_complete())
    change = Change(ONE_SHARD, 1, rows, frozenset([NodeName("gone")]))
    await feed.deliver(change, lambda upserts, removes: seen.append((len(upserts), [*removes], complete.done())))
    await complete
    assert seen == [(BATCH_SIZE, [], False), (BATCH_SIZE, [], False), (1, [NodeName("gone")], False)]
