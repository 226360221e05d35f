"""Writes the history of policies, endpoints and other cluster objects to SQLite.

Each version of an object is stored with the period in which it was current. Old versions are
deleted when they expire.
"""

from collections.abc import Iterable
from itertools import islice
from sqlite3 import Connection
from typing import Final

from services.hubble.history.config import Retention
from services.hubble.history.database import FOREVER, excess_bytes, find_cut, scalar, select, to_json
from services.hubble.history.timeline.journal import Entry, RowChange, State

BATCH_ROWS: Final = 2000
"""Rows per SQL statement."""
_SIZES_SQL: Final = f"SELECT until, length(row) + 100 AS size FROM versions WHERE until < {FOREVER} ORDER BY until"
SCHEMA: Final = f"""
CREATE TABLE IF NOT EXISTS spans (began INTEGER PRIMARY KEY, since INTEGER, until INTEGER);
CREATE TABLE IF NOT EXISTS versions (
    kind TEXT, key TEXT, since INTEGER, until INTEGER, row TEXT,  -- valid in [since, until)
    PRIMARY KEY (kind, key, until)
);
CREATE INDEX IF NOT EXISTS ended ON versions (until) WHERE until < {FOREVER};
CREATE TEMP VIEW changes (time, kind, key, row) AS VALUES (0, '', '', '');
CREATE TEMP TRIGGER changed INSTEAD OF INSERT ON changes BEGIN
    DELETE FROM versions WHERE (kind, key, until, since) = (new.kind, new.key, {FOREVER}, new.time);
    UPDATE versions SET until = new.time WHERE (kind, key, until) = (new.kind, new.key, {FOREVER}) AND row != new.row;
    INSERT OR IGNORE INTO versions SELECT new.kind, new.key, new.time, {FOREVER}, new.row WHERE new.row != 'null';
END;
"""


def append(sql: Connection, entry: Entry) -> bool:
    """Write an entry. Return False if its span no longer exists, or the clock went backwards."""
    since_ns, until_ns = entry.span.since_ns, entry.span.until_ns
    if entry.checkpoint is not None:
        if since_ns <= (scalar(sql, "SELECT max(until) FROM spans") or 0):
            return False
        sql.execute("INSERT INTO spans VALUES (?1, ?1, ?1)", (since_ns,))
        _checkpoint(sql, entry.checkpoint, since_ns)
    if not sql.execute("UPDATE spans SET until = ? WHERE began = ?", (until_ns, since_ns)).rowcount:
        return False
    _apply(sql, entry.changes)
    return True


def _checkpoint(sql: Connection, state: State, time_ns: int) -> None:
    """Make the current versions equal to ``state``. Only rows that differ get a new version."""
    for table, rows in state.items():
        sql.execute(
            "UPDATE versions SET until = ? WHERE kind = ? AND until = ? AND key NOT IN (SELECT value FROM json_each(?))",
            (time_ns, table, FOREVER, to_json([*map(to_json, rows)])),
        )
        _apply(sql, (RowChange(time_ns, table, key, row) for key, row in rows.items()))


def _apply(sql: Connection, changes: Iterable[RowChange]) -> None:
    rows = ((time_ns, table, to_json(key), to_json(row)) for time_ns, table, key, row in changes)
    columns = ", ".join(f"json_extract(value, '$[{column}]')" for column in range(4))
    while some := [*islice(rows, BATCH_ROWS)]:
        sql.execute(f"INSERT INTO changes SELECT {columns} FROM json_each(?)", (to_json(some),))


def trim(sql: Connection, retention: Retention, now_ns: int) -> int:
    """Delete the oldest versions beyond the age or size limit, and return their number.

    Current versions are kept, whatever their age and size.
    """
    horizon = now_ns - retention.age_ns
    ended = f"versions WHERE until < {FOREVER} AND until <= ?"
    if excess := excess_bytes(sql, retention.size_bytes):
        horizon = max(horizon, find_cut(select(sql, "until, size", f"({_SIZES_SQL} LIMIT {BATCH_ROWS})"), excess))
    sql.execute("DELETE FROM spans WHERE until < ?", (horizon,))
    sql.execute("UPDATE spans SET since = ?1 WHERE since < ?1", (horizon,))
    query = f"DELETE FROM versions WHERE rowid IN (SELECT rowid FROM {ended} LIMIT ?)"
    return sql.execute(query, (horizon, BATCH_ROWS)).rowcount
