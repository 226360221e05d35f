"""Records changes of policies, endpoints and other cluster state, for ``cilia at``.

The changes arrive through NATS, and are written to disk twice a second.
"""

import asyncio
import logging
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path
from sqlite3 import Connection
from typing import Any, Final

from cilia.bus import Bus
from cilia.contracts.tables import ENDPOINTS, IDENTITIES, NODES, POLICIES, PREFIXES, Table
from cilia.runtime.concurrency.lease_timing import wait_for_tick
from cilia.runtime.concurrency.notify import Broadcast, Wakeup, finishes_within
from cilia.runtime.errors import Unavailable
from cilia.runtime.process.lifecycle import Loop
from cilia.table.subscriber import ALL, TableSubscriber
from services.hubble.history.config import Retention
from services.hubble.history.database import FOREVER, Database, excess_bytes, find_cut, scalar, select, to_json
from services.hubble.history.timeline.journal import SILENCE_NS, Entry, Journal, RowChange, State

log = logging.getLogger(__name__)

TABLES: Final[tuple[Table[Any, Any], ...]] = (POLICIES, IDENTITIES, ENDPOINTS, NODES, PREFIXES)
TICK_SECONDS: Final = 0.5
IDLE_TICKS: Final = 10
"""After this many ticks without a change or a reader, only one tick in this many is written."""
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


class TimelineRecorder:
    """The only writer of the timeline database."""

    def __init__(self, bus: Bus, directory: Path, retention: Retention) -> None:
        self._retention = retention
        self.database = Database(directory / "timeline-v1.sqlite", SCHEMA)
        self._tables = {table.name: TableSubscriber(bus, table, ALL) for table in TABLES}
        self._journal = Journal(self._copy_state)
        self._confirmed = Wakeup()
        self._quiet_ticks = 0
        self._skipped_ns = 0
        self._written = Broadcast()
        self.written_ns = time.time_ns()
        """Time up to which the timeline is written; initially the start time of this process."""
        self.has_written = False
        """The latest stored span is from this process, not from before a restart."""

    @property
    def loops(self) -> Mapping[str, Loop]:
        """Loops for the supervisor."""
        return {
            **{f"timeline-table-{name}": table.run for name, table in self._tables.items()},
            **{f"timeline-changes-{name}": partial(self._watch_table, name) for name in self._tables},
            "timeline-confirm": self._confirm,
            "timeline-write": self._write,
        }

    @property
    def deferred_ns(self) -> int:
        """Time by which the stored span ends early, because idle ticks were not written."""
        return max(self._skipped_ns - self.written_ns, 0)

    async def wait_written(self, time_ns: int) -> None:
        """Wait a few seconds at most until the timeline is written up to a recent time."""
        self._quiet_ticks = 0
        if time_ns < time.time_ns() + SILENCE_NS:
            await finishes_within(SILENCE_NS / 1e9, self._written.wait_until(lambda: self.written_ns >= time_ns))

    def _copy_state(self) -> State:
        state: dict[str, dict[Any, Any]] = {name: {} for name in self._tables}
        for name, table in self._tables.items():
            for shard in table.shards:
                state[name].update(table.rows(shard))
        return state

    async def _watch_table(self, name: str) -> None:
        async for changes in self._tables[name].changes():
            now_ns = time.time_ns()
            for change in changes:
                for key in (*change.removes, *change.upserts):
                    self._journal.add(RowChange(now_ns, name, key, change.upserts.get(key)))

    async def _confirm(self) -> None:
        while True:
            if all(table.is_current for table in self._tables.values()):
                self._journal.confirm(now_ns := time.time_ns())
                self._quiet_ticks = 0 if self._journal.has_rows else self._quiet_ticks + 1
                if self._quiet_ticks < IDLE_TICKS or self._quiet_ticks % IDLE_TICKS == 0:
                    self._confirmed.set()
                else:
                    self._skipped_ns = now_ns
            elif self.deferred_ns:  # store the end of the span before the gap
                self._confirmed.set()
            await wait_for_tick(TICK_SECONDS)

    async def _write(self) -> None:
        is_recording = True
        while True:
            await self._confirmed.wait()
            if entry := self._journal.take():
                was_recording, is_recording = is_recording, await self._append(entry)
                if was_recording and not is_recording:
                    log.warning(
                        "the history of policies and endpoints has a gap: a database write failed, or the clock went backwards"
                    )
            with suppress(Unavailable):
                while await self.database.transact(lambda sql: trim(sql, self._retention, time.time_ns())):
                    pass

    async def _append(self, entry: Entry) -> bool:
        began = time.monotonic()
        with suppress(Unavailable):
            if await self.database.transact(lambda sql: append(sql, entry)):
                self.written_ns, self.has_written = entry.span.until_ns, True
                self._written.notify()
                return True
        self._journal.interrupt()
        await asyncio.sleep(min(4 * (time.monotonic() - began), 60))  # a checkpoint may be much work
        return False


# Writes the history of policies, endpoints and other cluster objects to SQLite.
#
# Each version of an object is stored with the period in which it was current. Old versions are
# deleted when they expire.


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
