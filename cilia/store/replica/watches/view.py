"""Reads pages of JSON objects from a table's rows and its log of changes. No I/O.

A page costs its own rows, and sorting the shards' names and the keys of the shards that it touches.
"""

import time
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import KW_ONLY, dataclass
from functools import lru_cache
from hashlib import blake2s
from itertools import islice
from typing import Any, Final, Generic, TypeVar, get_args

import msgspec
from msgspec.structs import replace

from cilia.contracts.calls import Call
from cilia.contracts.label_selectors import LabelSelector
from cilia.contracts.messages import Natural, Problem, ProblemCode
from cilia.contracts.watches import Item, Update, Watch
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.errors import Refused
from cilia.table.changelog import LOG_LIMIT
from cilia.table.publisher import TablePublisher

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T", bound=Item)

PAGE_BYTES: Final = 400_000
MIN_VISITS: Final = 100
"""Number of keys that a page visits even if its time slice is used up."""
IDLE_SECONDS: Final = 90.0
"""Time without a request after which replaced rows are no longer recorded."""
FILTERS: Final = ("namespace", "name", "node", "labels")


class ItemFilter:
    """The filters of one request. A call supports the filters that are fields of its objects.

    Raises:
        Refused: The call does not support a filter, or the selector is invalid.
    """

    def __init__(self, call: Call[Watch, Any], request: Watch) -> None:
        supported = [field for field in FILTERS if field in get_args(call.reply)[0].__struct_fields__]
        self.values = {field: value for field in FILTERS if (value := getattr(request, field))}
        for field, value in self.values.items():
            if field not in supported:
                text = f"{call.name} cannot filter by {field}, only by {', '.join(supported)}"
                raise Refused(Problem(ProblemCode.INVALID, text, field, value))
        self.node = request.node
        labels = self.values.pop("labels", "")
        try:
            self._selects = lru_cache(LabelSelector.parse(labels).selects) if labels else None
        except ValueError as error:
            raise Refused(Problem(ProblemCode.INVALID, str(error), "labels", labels)) from error

    def matches(self, item: Item) -> bool:
        """Return True if an object passes all filters."""
        return self._has_values(item) and (self._selects is None or self._selects(getattr(item, "labels", ())))

    def may_have_matched(self, old: Item) -> bool:
        """Like :meth:`matches`, for a replaced object whose identity may be gone already."""
        return self.matches(old) if getattr(old, "labels", ()) else self._has_values(old)

    def _has_values(self, item: Item) -> bool:
        return all(getattr(item, field) == value for field, value in self.values.items())


# The position of a client in a list or a watch. The client keeps it, as opaque text.


class Cursor(msgspec.Struct, frozen=True, array_like=True):
    """A position in a *pass*, which visits keys in order and sends the latest row of each.

    The first pass visits all keys. Each later pass visits the keys that have changed since the
    previous pass began, so a change between two pages is never lost.
    """

    query: str
    """Hash of the call and its filters."""
    server: str = ""
    """ID of the process that sent the last reply."""
    start: str = ""
    """With ``seen``, a :class:`~cilia.contracts.recovery.Checkpoint`."""
    epoch: Natural = 0
    since: Natural = 0
    """Sequence at which the previous pass began; 0 in the first pass."""
    began: Natural = 0
    """Sequence at which this pass began; 0 before its first page."""
    seen: Natural = 0
    """Sequence of the last reply."""
    after: tuple[str, str] = ("", "")
    """The last shard and key that this pass has visited."""

    @property
    def oldest(self) -> int:
        """The sequence after which the client may lack changes."""
        return self.since or self.began

    def __str__(self) -> str:
        return urlsafe_b64encode(msgspec.msgpack.encode(self)).decode()


def read_cursor(call: Call[Watch, Any], request: Watch) -> Cursor:
    """Return a request's cursor, or the start of a list if it has none.

    Raises:
        Refused: The cursor is malformed, or belongs to another call or to other filters.
    """
    parts = (call.component, call.name, request.namespace, request.name, request.node, request.labels)
    query = blake2s(msgspec.json.encode(parts), digest_size=4).hexdigest()
    if not request.cursor:
        return Cursor(query)
    try:
        cursor = msgspec.msgpack.decode(urlsafe_b64decode(request.cursor), type=Cursor)
    except (ValueError, msgspec.DecodeError, RecursionError):
        cursor = Cursor("")
    if cursor.query != query:
        text = "the cursor is not from a reply to this call with these filters; leave it out to list again"
        raise Refused(Problem(ProblemCode.INVALID, text, "cursor", request.cursor))
    return cursor


@dataclass(frozen=True)
class Page(Generic[T]):
    """The content of an :class:`~cilia.contracts.watches.Update`."""

    items: tuple[T, ...]
    deleted: tuple[str, ...]
    more: bool
    cursor: Cursor


@dataclass(eq=False)
class View(Generic[K, V, T]):
    """Presents a table as the objects of a call.

    Attributes:
        describe: Returns the object of a row, or None for a row that clients do not see.
        key_text: Returns the object's key.
        row_fields: Fields that rows and objects share, by which a list skips rows cheaply.
        joined: Tables with the same keys and sequence, which ``describe`` also reads.
        refresh: Updates a table that this process computes on request, with its own sequences.
    """

    call: Call[Watch, Update[T]]
    table: TablePublisher[K, V]
    describe: Callable[[K, V], T | None]
    _: KW_ONLY
    key_text: Callable[[K], str] = str
    row_fields: tuple[str, ...] = ()
    joined: tuple[TablePublisher[K, Any], ...] = ()
    refresh: Callable[[], Awaitable[None]] | None = None
    clock: Callable[[], float] = time.monotonic

    def __post_init__(self) -> None:
        self.log = self.table.changelog
        self._logs = (self.log, *(each.changelog for each in self.joined))
        self._replaced: dict[K, list[tuple[int, T]]] = {}
        """Objects that were replaced after ``_recorded_since``, each with that sequence."""
        self._recorded_since = self._recorded = 0
        self._requested_at = 0.0

    def has_changed(self, since: int) -> bool:
        """Return True if a row may have changed after a sequence."""
        return any(since < log.heads.start or any(log.heads.since(since)) for log in self._logs)

    def has_changes_for(self, cursor: Cursor, *, is_own: bool) -> bool:
        """Return True if the log leads from the client's copy to the current rows.

        Args:
            is_own: This process wrote the cursor. Another one may have shown the client a row that
                came and went within one commit of this process.
        """
        return all(
            cursor.oldest >= max(log.log_start, log.heads.start)
            and (is_own or not log.has_skipped(cursor.oldest, cursor.seen))
            for log in self._logs
        )

    def read_page(self, cursor: Cursor, wanted: ItemFilter, limit: int) -> Page[T]:
        """Return the page after a cursor, which must be new or pass :meth:`has_changes_for`."""
        self._record_replacements()
        log, time_slice = self.log, TimeSlice(self.clock)
        cursor = replace(cursor, epoch=log.epoch, began=cursor.began or log.sequence, seen=log.sequence)
        items, deleted, size, after = list[T](), list[str](), 0, cursor.after
        for visits, (shard, text, key) in enumerate(self._keys_after(cursor, wanted)):
            row = log.rows.get(shard, {}).get(key)
            item = None if row is None else self.describe(key, row)
            item = item if item and wanted.matches(item) else None
            size += len(msgspec.json.encode(item)) if item else len(text)
            is_full = len(items) + len(deleted) == limit or (visits > 0 and size > PAGE_BYTES)
            if is_full or (visits >= MIN_VISITS and time_slice.is_due):
                return Page(tuple(items), tuple(deleted), True, replace(cursor, after=after))
            if item:
                items.append(item)
            elif cursor.since and self._may_have_matched(key, cursor.since, wanted):
                deleted.append(text)
            after = shard, text
        more = self.has_changed(cursor.began)
        following = replace(cursor, since=cursor.began if more else log.sequence, began=0, after=("", ""))
        return Page(tuple(items), tuple(deleted), more, following)

    def _keys_after(self, cursor: Cursor, wanted: ItemFilter) -> Iterator[tuple[str, str, K]]:
        """Yield the rest of a pass. Only pods have a node, which is also their shard."""
        since, logs, node = cursor.since, self._logs, wanted.node
        shards = {shard for log in logs for shard, _ in log.heads.since(since)} if since else self.log.rows.keys()
        for shard in sorted(each for each in (shards & {node} if node else shards) if each >= cursor.after[0]):
            changed = (key for log in logs for key in log.changes(shard, since) or ())
            keys = changed if since else self._candidates(shard, wanted)
            by_text = {self.key_text(key): key for key in keys}
            yield from ((shard, text, by_text[text]) for text in sorted(by_text) if (shard, text) > cursor.after)

    def _candidates(self, shard: str, wanted: ItemFilter) -> Iterable[K]:
        """Return the keys that may match, or else any key, so that a page can end in this shard."""
        rows = self.log.rows[shard]
        for field in wanted.values.keys() & self.row_fields:
            value = wanted.values[field]
            rows = {key: row for key, row in rows.items() if getattr(row, field) == value}
        return rows or islice(self.log.rows[shard], 1)

    def _may_have_matched(self, key: K, since: int, wanted: ItemFilter) -> bool:
        """Return False if the client cannot have the key, and so needs no deletion."""
        replaced = self._replaced.get(key, ())
        return since < self._recorded_since or any(at > since and wanted.may_have_matched(old) for at, old in replaced)

    def _record_replacements(self) -> None:
        self._requested_at = self.clock()
        if self.log.on_replace is None:
            self.log.on_replace, self._recorded_since = self._on_replace, self.log.sequence

    def _on_replace(self, key: K, row: V) -> None:
        if self._recorded >= LOG_LIMIT or self.clock() - self._requested_at > IDLE_SECONDS:
            self.log.on_replace, self._replaced, self._recorded = None, {}, 0
        elif old := self.describe(key, row):
            self._replaced.setdefault(key, []).append((self.log.sequence, old))
            self._recorded += 1
