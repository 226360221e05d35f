"""Records where the flow history is incomplete, so that queries can warn about missing flows.

For each node, SQLite tables list the gaps in its history, and show whether the first flow that the
node ever reported is still stored.
"""

from collections.abc import Collection, Mapping
from sqlite3 import Connection
from typing import Final

from cilia.contracts.flow_events import HistoryGap
from cilia.contracts.ids import NodeName
from services.hubble.history.database import FOREVER, select, to_json

NODE_GAPS: Final = 16
"""Gaps that are kept for each node. Beyond this number, the two oldest are joined."""
NEAR_NS: Final = 2 * 10**9
"""Distance below which two gaps of a node are stored as one."""
MAX_FULL_NODES: Final = 5000
_NODE_FILTER: Final = "(?1 = '[]' OR node IN (SELECT value FROM json_each(?1)))"


def add_gaps(sql: Connection, gaps: Collection[HistoryGap]) -> None:
    """Store gaps, at most one for each node."""
    if not gaps:
        return
    periods = {gap.node: [(gap.since_ns, gap.until_ns)] for gap in gaps}
    theirs, nodes = "gaps WHERE node IN (SELECT value FROM json_each(?))", to_json([*periods])
    for node, since, until in select(sql, "node, since, until", theirs, nodes):
        periods[node].append((since, until))
    sql.execute(f"DELETE FROM {theirs}", (nodes,))
    rows = [(node, *period) for node, each in periods.items() for period in _merge_periods(each)]
    columns = ", ".join(f"json_extract(value, '$[{index}]')" for index in range(3))
    sql.execute(f"INSERT INTO gaps SELECT {columns} FROM json_each(?)", (to_json(rows),))


def _merge_periods(periods: list[tuple[int, int]]) -> list[tuple[int, int]]:
    joined: list[tuple[int, int]] = []
    for since, until in sorted(periods):
        if joined and since <= joined[-1][1] + NEAR_NS:
            joined[-1] = joined[-1][0], max(joined[-1][1], until)
        else:
            joined.append((since, until))
    return [(joined[0][0], joined[1][1]), *joined[2:]] if len(joined) > NODE_GAPS else joined


def read_gaps(sql: Connection, nodes: Collection[NodeName], since_ns: int, until_ns: int) -> list[HistoryGap]:
    """Return the gaps that overlap a period. Empty ``nodes`` means all nodes."""
    period = (min(max(each, 0), FOREVER) for each in (since_ns, until_ns))
    rows = select(
        sql, "since, until, node", f"gaps WHERE {_NODE_FILTER} AND until > ?2 AND since < ?3", to_json(nodes), *period
    )
    return [HistoryGap(*row) for row in rows]


def add_first_flows(sql: Connection, places: Mapping[NodeName, int]) -> None:
    """Store the sort key of each node's very first flow. A reinstalled node keeps its earlier
    key.
    """
    if places:
        sql.execute("INSERT OR IGNORE INTO first_flows SELECT key, value FROM json_each(?)", (to_json(places),))


def read_complete_nodes(sql: Connection, nodes: Collection[NodeName]) -> tuple[NodeName, ...]:
    """Return the nodes whose very first flow is still stored. Old flows are deleted first."""
    is_stored = "EXISTS (SELECT 1 FROM flows WHERE flows.place = first_flows.place)"
    found = select(
        sql, "node", f"first_flows WHERE {_NODE_FILTER} AND {is_stored} LIMIT {MAX_FULL_NODES}", to_json(nodes)
    )
    return tuple(node for (node,) in found)


def forget_before(sql: Connection, time_ns: int) -> None:
    """Delete the rows that are older than the retention period."""
    sql.execute("DELETE FROM gaps WHERE until < ?", (time_ns,))
    sql.execute("DELETE FROM first_flows WHERE place < ?", (time_ns,))
