"""Runs each SQLite database of the flow and policy history in its own thread.

The hubble component keeps running if the disk is full, slow, damaged or wiped.

Rows are passed in bulk as one JSON value (``json_each``, ``json_group_array``), because sqlite3
releases the GIL for each row, and reacquiring it from a busy event loop takes 5 ms.

The format version is the file's ``user_version``. The names of the files never change, because a
new name would start an empty history.
"""

import asyncio
import logging
import shutil
import sqlite3
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from math import inf
from pathlib import Path
from sqlite3 import Connection
from typing import Any, Final, TypeVar

import msgspec

from cilia.runtime.concurrency.deadline import check_deadline
from cilia.runtime.diagnostics.metrics import counter
from cilia.runtime.diagnostics.recent import LastEvent
from cilia.runtime.errors import Unavailable
from cilia.runtime.files.disk import rename_damaged
from cilia.runtime.files.formats import FORMAT_VERSION, UnsupportedFormat, check_format

log = logging.getLogger(__name__)

T = TypeVar("T")

FOREVER: Final = 2**63 - 1
"""The largest integer that SQLite can store."""
PAGE_BYTES: Final = 256 << 10
"""Size at which a response ends, and continues in the next page."""
LOG_BYTES: Final = 8 << 20
"""Disk space reserved for the write-ahead log, which even deletions need."""
HUNG_SECONDS: Final = 15.0
"""Duration after which status reports an unfinished transaction."""
_SETTINGS: Final = f"""
PRAGMA journal_mode = WAL;
PRAGMA journal_size_limit = {LOG_BYTES};
PRAGMA synchronous = FULL;
PRAGMA temp_store = MEMORY;
PRAGMA cache_size = -16384;
"""


@dataclass(slots=True)
class DatabaseCounters:
    """Error counters of a database file."""

    failures: int = counter("failed transactions on a history database")
    resets: int = counter("history databases recreated because the file was deleted or corrupt")


class Database:
    """A database that is opened on first use, and recreated if its file is deleted or corrupt."""

    def __init__(self, path: Path, schema: str) -> None:
        self._path = path
        self._schema = schema
        self._thread = ThreadPoolExecutor(1, path.stem)
        self._readers = asyncio.Lock()
        self._connection: Connection | None = None
        self._inode = 0
        self._last_error = ""
        self._last_failure, self._last_reset = LastEvent(), LastEvent()
        self._busy_since = inf
        self.counters = DatabaseCounters()
        self.used_bytes = 0

    def warnings(self) -> Iterator[str]:
        """Yield the current and recent problems, for ``cilia status``."""
        if (seconds := time.monotonic() - self._busy_since) > HUNG_SECONDS:
            yield f"the history in {self._path} has been blocked for {seconds:.0f} s; check its disk"
        if self._last_error and self._last_failure.is_recent:
            yield f"failed to access the history in {self._path}, so it will have a gap: {self._last_error}"
        if self._last_reset.is_recent:
            yield f"the history in {self._path} was deleted or damaged, and starts again"

    async def transact(self, work: Callable[[Connection], T]) -> T:
        """Run ``work`` in one transaction, which is on disk when this returns.

        Raises:
            Unavailable: The transaction failed, and changed nothing.
        """
        return await asyncio.wrap_future(self._thread.submit(self._transact, work))

    async def read(self, work: Callable[[Connection], T]) -> T:
        """Run a client's query. Queries are queued one at a time, so a write waits for at most
        one.
        """
        async with self._readers:
            check_deadline()
            return await self.transact(work)

    async def close(self) -> None:
        """Close the file after the queued transactions."""
        closed = self._thread.submit(self._disconnect)
        self._thread.shutdown(wait=False)
        await asyncio.wrap_future(closed)

    def _transact(self, work: Callable[[Connection], T]) -> T:
        self._busy_since = time.monotonic()
        try:
            with self._connect() as sql:
                changes = sql.total_changes
                result = work(sql)
            self.used_bytes = used_bytes(sql)
        except (OSError, sqlite3.DatabaseError, msgspec.DecodeError, UnsupportedFormat) as error:
            self._record_failure(error)
            raise Unavailable("history", f"{self._path.name}: {error}") from error
        finally:
            self._busy_since = inf
        if self._last_error and sql.total_changes > changes:
            log.info("history database %s is writable again", self._path)
            self._last_error = ""
        return result

    def _record_failure(self, error: Exception) -> None:
        self.counters.failures += 1
        self._last_failure.record()
        if self._last_error != str(error):
            self._last_error = str(error)
            log.error("failed to access history database %s: %s", self._path, error)
        if getattr(error, "sqlite_errorname", "").startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB")):
            self._disconnect()
            self.counters.resets += 1
            self._last_reset.record()
            rename_damaged(self._path, error)

    def _connect(self) -> Connection:
        if self._connection is not None and not (self._path.exists() and self._path.stat().st_ino == self._inode):
            log.error("history database %s was deleted or replaced; its history is lost", self._path)
            self.counters.resets += 1
            self._last_reset.record()
            self._disconnect()
        if self._connection is None:
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            self._path.touch(mode=0o600)
            self._connection = sqlite3.connect(self._path, timeout=0)
            try:
                self._inode = self._path.stat().st_ino
                self._prepare(self._connection)
            except (OSError, sqlite3.DatabaseError, UnsupportedFormat):
                self._disconnect()
                raise
        return self._connection

    def _prepare(self, sql: Connection) -> None:
        """Check the format version before the first write, and create the missing tables."""
        sql.execute("PRAGMA locking_mode = EXCLUSIVE")
        recorded = check_format("the file", scalar(sql, "PRAGMA user_version"))
        record = "" if recorded == FORMAT_VERSION else f"PRAGMA user_version = {FORMAT_VERSION};"
        sql.executescript(f"{_SETTINGS} BEGIN; {self._schema} {record} COMMIT;")

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None


def to_json(value: object) -> str:
    """Encode a value as text for SQLite's JSON functions."""
    return msgspec.json.encode(value).decode()


def scalar(sql: Connection, query: str, *parameters: object) -> Any:
    """Return the first value of a query's first row, or None if there is no row."""
    row = sql.execute(query, parameters).fetchone()
    return row[0] if row else None


def select(sql: Connection, columns: str, rest: str, *parameters: object) -> list[Any]:
    """Return the rows of ``SELECT columns FROM rest``, sorted, fetched in one step."""
    query = f"SELECT json_group_array(json_array({columns})) FROM (SELECT {columns} FROM {rest})"
    return sorted(msgspec.json.decode(scalar(sql, query, *parameters)))


def used_bytes(sql: Connection) -> int:
    """Return the size of a database without its free pages."""
    pages = scalar(sql, "PRAGMA page_count") - scalar(sql, "PRAGMA freelist_count")
    return int(pages * scalar(sql, "PRAGMA page_size"))


def excess_bytes(sql: Connection, limit_bytes: int) -> int:
    """Return by how many bytes a database exceeds 90 % of its limit or of the available disk space.

    The file's existing pages count as available, so another process that fills the disk does not
    cause the history to be deleted.
    """
    path = scalar(sql, "SELECT file FROM pragma_database_list")
    own = scalar(sql, "PRAGMA page_count") * scalar(sql, "PRAGMA page_size")
    available = max(own + max(shutil.disk_usage(path).free - 2 * LOG_BYTES, 0), 1 << 20)
    return max(used_bytes(sql) - int(min(limit_bytes, available) * 0.9), 0)


def find_cut(oldest: Iterable[tuple[int, int]], size_bytes: int) -> int:
    """Return the time up to which rows must be deleted to free ``size_bytes``.

    Args:
        oldest: The time and size of each row, oldest first.
    """
    cut_ns = 0
    for time_ns, size in oldest:
        if size_bytes > 0:
            cut_ns, size_bytes = time_ns, size_bytes - size
    return cut_ns
