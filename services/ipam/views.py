"""Presents nodes to the clients that list and watch them. No I/O."""

from cilia.contracts.ids import NodeName
from cilia.contracts.tables import ONE_SHARD, Node, Staleness
from cilia.contracts.watches import WATCH_NODES, NodeItem
from cilia.store.replica.watches.view import View
from cilia.table.publisher import TablePublisher


def make_view(
    nodes: TablePublisher[NodeName, Node], stale: TablePublisher[NodeName, Staleness]
) -> View[NodeName, Node, NodeItem]:
    """Return the view of nodes."""

    def describe(name: NodeName, row: Node) -> NodeItem:
        is_stale = name in stale.changelog.rows.get(ONE_SHARD, {})
        states = {"stale": is_stale, "draining": row.draining, "cordoned": row.is_cordoned, "absent": row.is_absent}
        return NodeItem(name, name, row.labels, row.ipv4, row.ipv6, row.pod_cidrs, tuple(filter(states.get, states)))

    return View(WATCH_NODES, nodes, describe, joined=(stale,))
