"""SQLite transactions that append flows to the flow history, and trim it by age and size."""

from collections import Counter
from collections.abc import Collection, Sequence
from itertools import chain
from sqlite3 import Connection
from typing import Final

from cilia.contracts.flow_events import Flow, FlowKind
from services.hubble.history.config import Retention
from services.hubble.history.database import excess_bytes, find_cut, scalar, select, to_json
from services.hubble.history.flows.completeness import forget_before
from services.hubble.history.flows.rows import IS_LAYER7, TERM_BYTES, encode_numbers, encode_terms

BATCH_ROWS: Final = 2000
"""Rows per SQL statement. SQLite accepts at most 32,766 values in one statement."""
ROW_BYTES: Final = 40
MAX_PER_SORT_KEY: Final = 256
"""Maximum number of a node's flows with one sort key. They are always read and deleted together."""
_FREED_BYTES_SQL: Final = f"""weight + (
    SELECT sum({TERM_BYTES.format("json")} / uses) FROM terms WHERE id IN (context, source, destination)
)"""
"""SQL expression for the size of a flow, including its share of its peers and context."""
KeyedFlow = tuple[int, Flow]


def append(sql: Connection, flows: Sequence[KeyedFlow], since_ns: int) -> int:
    """Store flows, and return how many were stored. A new archive begins at ``since_ns``."""
    if scalar(sql, "SELECT since FROM archive") is None:
        sql.execute("INSERT INTO archive VALUES (?, 0)", (since_ns,))
    flows = _limit_per_sort_key(sql, flows)
    for first in range(0, len(flows), BATCH_ROWS):
        _insert(sql, flows[first : first + BATCH_ROWS])
    return len(flows)


def without_stored(sql: Connection, flows: Sequence[KeyedFlow], until_ns: int) -> Sequence[KeyedFlow]:
    """Return the flows that are not stored yet. After a restart, the rings repeat some flows.

    Args:
        until_ns: The latest place at the restart. Later flows need no check.
    """
    places = to_json([place for place, _ in flows if place <= until_ns])
    columns = "place - json_extract(numbers, '$[0]') AS time, name, json_extract(numbers, '$[1]') AS sequence"
    rows = f"""(
        SELECT {columns} FROM flows JOIN nodes ON id = node
        WHERE place IN (SELECT value FROM json_each(?)) AND is_record != 1
    )"""
    stored = {*map(tuple, select(sql, "time, name, sequence", rows, places))}
    if not stored:
        return flows
    return [(place, flow) for place, flow in flows if (flow.time_ns, flow.node, flow.sequence) not in stored]


def _limit_per_sort_key(sql: Connection, flows: Sequence[KeyedFlow]) -> list[KeyedFlow]:
    """Drop the flows beyond the limit per node and sort key. Only forged times reach that limit."""
    crowds = """(
        SELECT place, node, count() AS size FROM flows
        WHERE place IN (SELECT value FROM json_each(?)) GROUP BY place, node
    ) JOIN nodes ON id = node"""
    found = select(sql, "place, name, size", crowds, to_json([place for place, _ in flows]))
    sizes, kept = Counter({(place, node): size for place, node, size in found}), []
    for place, flow in flows:
        sizes[place, flow.node] += 1
        if sizes[place, flow.node] <= MAX_PER_SORT_KEY:
            kept.append((place, flow))
    return kept


def _insert(sql: Connection, flows: Sequence[KeyedFlow]) -> None:
    texts = [encode_terms(flow) for _, flow in flows]
    terms = _intern(sql, "terms", "json", {*chain.from_iterable(texts)})
    nodes = _intern(sql, "nodes", "name", {flow.node for _, flow in flows})
    serial, values = scalar(sql, "SELECT serial FROM archive"), list[object]()
    for (place, flow), own in zip(flows, texts, strict=True):
        serial += 1
        numbers = encode_numbers(flow, place)
        values += (
            place,
            serial,
            nodes[flow.node],
            IS_LAYER7 if flow.is_layer7 else flow.kind is FlowKind.RECORD,
            *map(terms.get, own),
        )
        values += flow.source_port, flow.destination_port, ROW_BYTES + len(numbers), numbers
    sql.execute(f"INSERT INTO flows VALUES {','.join(['(?,?,?,?,?,?,?,?,?,?,?)'] * len(flows))}", values)
    sql.execute("UPDATE archive SET serial = ?", (serial,))


def _intern(sql: Connection, table: str, column: str, texts: Collection[str]) -> dict[str, int]:
    listed = to_json(texts)
    sql.execute(f"INSERT OR IGNORE INTO {table} ({column}) SELECT value FROM json_each(?)", (listed,))
    return dict(select(sql, f"{column}, id", f"{table} WHERE {column} IN (SELECT value FROM json_each(?))", listed))


def trim(sql: Connection, retention: Retention, now_ns: int) -> int:
    """Delete one batch of flows beyond the age or size limit. Return their number; 0 when done."""
    horizon = now_ns - retention.age_ns
    if expired := select(sql, "place", "flows WHERE place < ? ORDER BY place LIMIT ?", horizon, BATCH_ROWS):
        removed = sql.execute("DELETE FROM flows WHERE place <= ?", expired[-1]).rowcount
        sql.execute("UPDATE archive SET since = max(since, ? + 1)", expired[-1])
        sql.execute("DELETE FROM nodes WHERE weight = 0 AND since < ?", (horizon,))
        forget_before(sql, horizon)
        return removed
    excess = excess_bytes(sql, retention.size_bytes)
    return _evict(sql, excess) if excess else 0


def _evict(sql: Connection, size_bytes: int) -> int:
    """Delete the oldest flows of the nodes that use most space, so that a flood evicts only
    itself.
    """
    heavy = select(sql, "since, id", "nodes WHERE 2 * weight > (SELECT max(weight) FROM nodes)")
    among = f"IN ({','.join(str(node) for _, node in heavy)})"
    theirs = f"flows WHERE node {among} AND place >= ?"
    sizes = f"(SELECT place, {_FREED_BYTES_SQL} AS size FROM {theirs} ORDER BY place LIMIT {BATCH_ROWS})"
    for first in (*(since for since, _ in heavy[:1]), 0):  # from 0 only for flows that came late
        if oldest := select(sql, "place, size", sizes, first):
            last = find_cut(oldest, size_bytes)
            sql.execute(f"UPDATE nodes SET since = max(since, ?) WHERE id {among}", (last + 1,))
            return sql.execute(f"DELETE FROM {theirs} AND place <= ?", (first, last)).rowcount
    # These nodes have no flows left, only peers and contexts that other nodes' flows use.
    sql.execute(f"UPDATE terms SET node = NULL WHERE node {among}")
    sql.execute(f"UPDATE nodes SET weight = 0 WHERE id {among}")
    return _evict(sql, size_bytes) if heavy else 0
