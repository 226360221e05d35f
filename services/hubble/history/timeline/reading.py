"""Reads the policies, endpoints and other cluster state of a past moment from SQLite.

It also lists the periods for which that state was recorded.
"""

from sqlite3 import Connection
from typing import Any, Final, TypeVar

import msgspec

from cilia.contracts.messages import Problem, ProblemCode
from cilia.contracts.tables import POLICIES, PolicyObject, Table
from cilia.contracts.timeline import ListAt, Page, PolicyMoment, Span, Timeline
from cilia.contracts.times import format_rfc3339
from cilia.runtime.errors import Refused
from services.hubble.history.database import FOREVER, PAGE_BYTES, scalar, select

K = TypeVar("K")
V = TypeVar("V")

MAX_LATEST: Final = 1000
PAGE_ROWS: Final = 2000
POLICY_ROWS: Final = 64
"""Number of rows to read for a page. It is lower for policies, because their documents are
large.
"""
_POLICY_CHANGES_SQL: Final = f"""(
    WITH policies AS (
        SELECT key, since, until, json_extract(row, '$[{PolicyObject.__struct_fields__.index("author")}]') AS author,
            lag(until) OVER life AS former, lead(since) OVER life AS later
        FROM versions WHERE kind = '{POLICIES.name}' WINDOW life AS (PARTITION BY key ORDER BY until)
    )
    SELECT since AS time, key, iif(former = since, 'changed', 'created') AS change, author FROM policies
    UNION ALL SELECT until, key, 'deleted', '' FROM policies WHERE until < {FOREVER} AND later IS NOT until
) WHERE time > (SELECT min(since) FROM spans) ORDER BY time DESC LIMIT {MAX_LATEST}"""


def read_spans(sql: Connection) -> tuple[Span, ...]:
    """Return the latest spans."""
    return tuple(Span(*each) for each in select(sql, "since, until", "spans ORDER BY began DESC LIMIT ?", MAX_LATEST))


def read_timeline(sql: Connection) -> Timeline:
    """Return the latest spans and changes of policies."""
    moments = select(sql, "time, key, change, author", _POLICY_CHANGES_SQL)
    return Timeline(
        read_spans(sql),
        tuple(PolicyMoment(time_ns, msgspec.json.decode(key), *rest) for time_ns, key, *rest in moments),
    )


def read_page(sql: Connection, table: Table[K, V], request: ListAt) -> Page[tuple[K, V]]:
    """Return a page of the keys and rows that a table had at a given time.

    Raises:
        Refused: The history does not cover that time.
    """
    _require_covered(sql, request.time_ns)
    held = "versions WHERE kind = ?1 AND key > ?2 AND since <= ?3 AND ?3 < until ORDER BY key LIMIT ?4"
    max_rows = POLICY_ROWS if table.name == POLICIES.name else PAGE_ROWS
    found = select(sql, "key, row", held, table.name, request.after, request.time_ns, max_rows)
    items, size, last = list[Any](), 0, ""
    for key, row in found:
        size += len(row.encode())
        if items and size > PAGE_BYTES:
            return Page(tuple(items), last)
        items.append((msgspec.json.decode(key, type=table.key), msgspec.json.decode(row, type=table.row)))
        last = key
    return Page(tuple(items), last if len(found) == max_rows else "")


def _require_covered(sql: Connection, time_ns: int) -> None:
    time_ns = min(max(time_ns, 0), FOREVER)
    ended = scalar(sql, "SELECT max(until) FROM spans WHERE since <= ?", time_ns)
    if ended and time_ns <= ended:
        return
    resumed = scalar(sql, "SELECT min(since) FROM spans WHERE since > ?", time_ns)
    if ended and resumed:
        reason = (
            f"history has a gap from {format_rfc3339(ended)} to {format_rfc3339(resumed)}: hubble was not recording"
        )
    elif ended:
        reason = f"history ends at {format_rfc3339(ended)}"
    else:
        reason = f"history begins at {format_rfc3339(resumed)}" if resumed else "history is still empty"
    raise Refused(Problem(ProblemCode.NOT_FOUND, reason, "time", format_rfc3339(time_ns)))
