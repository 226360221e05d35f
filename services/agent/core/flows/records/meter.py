"""Computes each connection's traffic between two conntrack scans, detects ended ones, and
accumulates the byte counts until a subscription's report is due.

Entries are kept as raw bytes, so an unchanged entry costs one comparison and a deleted entry can
still be reported. The module does no I/O of its own; the caller supplies the batches.
"""

import sys
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from cilia.abi.codec import Buffer
from cilia.abi.offsets import CtEntryOffset
from cilia.abi.structs import CT_ENTRY, CtEntry
from cilia.kernel.datapath.clock import TICKS_PER_SECOND, TICKS_WRAP
from services.agent.core.conntrack.gc import BATCH_SIZE, is_closed

MAX_CONNECTIONS: Final = 65_536
"""Maximum tracked connections, about 20 MB. Idle connections may use only half, so that they cannot
displace active connections.
"""
SETTLE_TICKS: Final = TICKS_PER_SECOND // 10
"""Idle time after which a closed connection counts as ended, because its last ACK may follow."""
_LAST_SEEN: Final = slice(int(CtEntryOffset.LAST_SEEN), CtEntryOffset.LAST_SEEN + 4)
MAX_SECONDS: Final = 60
MAX_READINGS: Final = 4096
"""Number of readings at which a backlog is sent early."""


class TrafficReading(NamedTuple):
    """A connection's packed conntrack key and entry, and its bytes since the previous reading."""

    key: bytes
    entry: bytes
    started: int
    sent_bytes: int
    has_ended: bool


def is_since(ticks: int, since: int) -> bool:
    """Return True if ``ticks`` is nonzero and falls within the day that starts at ``since``."""
    return bool(ticks) and (ticks - since) % TICKS_WRAP < 86_400 * TICKS_PER_SECOND


def has_moved(entry: bytes, since: int) -> bool:
    """Return True if a packed entry has had a packet since a time of the coarse clock."""
    return is_since(int.from_bytes(entry[_LAST_SEEN], sys.byteorder), since)


class TrafficMeter:
    """Measures the traffic of connections, starting at the coarse clock time ``since``.

    Attributes:
        lost: Number of readings that were missed or lack a byte count, because of ``limit``.
    """

    def __init__(self, since: int, limit: int = MAX_CONNECTIONS) -> None:
        self._since = self._now = since
        self._limit = limit
        self._seen: dict[bytes, bytes] = {}
        self._unseen: dict[bytes, bytes] = {}
        self._closing: set[bytes] = set()
        self._idle = 0
        self._is_first = True
        self.lost = 0

    def __len__(self) -> int:
        return len(self._seen) + len(self._unseen)

    def scan(self, batches: Iterable[tuple[Buffer, Buffer]], now: int) -> Iterator[list[TrafficReading]]:
        """Yield the readings of changed entries in batches. An interrupted scan loses no
        readings.
        """
        self._seen.update(self._unseen)
        self._seen, self._unseen, self._idle, self._now = {}, self._seen, 0, now
        for keys, entries in batches:
            yield [*self._read_batch(bytes(keys), bytes(entries))]
        while self._unseen:
            gone = [self._unseen.popitem() for _ in range(min(BATCH_SIZE, len(self._unseen)))]
            yield [reading for key, entry in gone for reading in self._final_reading(key, entry)]
        self._since, self._is_first = now, False

    def _read_batch(self, keys: bytes, entries: bytes) -> Iterator[TrafficReading]:
        size = CT_ENTRY.size
        count = len(entries) // size
        key_size = count and len(keys) // count
        for at in range(count):
            key, entry = keys[at * key_size : (at + 1) * key_size], entries[at * size : (at + 1) * size]
            previous = self._unseen.pop(key, None)
            if (entry == previous and key not in self._closing) or not (previous or has_moved(entry, self._since)):
                self._keep_idle(key, entry, was_known=bool(previous))
            elif len(self) < self._limit:
                self._seen[key] = entry
                yield from self._compare(key, entry, previous)
            else:
                self.lost += 1

    def _keep_idle(self, key: bytes, entry: bytes, *, was_known: bool) -> None:
        if 2 * self._idle >= self._limit or len(self) >= self._limit:
            self.lost += was_known and not _is_closed(entry)
        elif not _is_closed(entry) or has_moved(entry, self._since):  # avoids reporting it again
            self._seen[key] = entry
            self._idle += 1

    def _compare(self, key: bytes, packed: bytes, previous: bytes | None) -> Iterator[TrafficReading]:
        entry = CtEntry.unpack(packed)
        sent = _bytes_of(entry)
        if previous:
            before = CtEntry.unpack(previous)
            if entry.role and before.started == entry.started and _bytes_of(before) > sent:
                self._seen[key] = previous  # the paired Service entry with the latest counts is gone
                return
            if before.started != entry.started or _bytes_of(before) > sent:  # its ports are used again
                yield from self._final_reading(key, previous)
            elif not (sent := sent - _bytes_of(before)) and key not in self._closing:
                return
        elif not is_since(entry.started, self._since):
            sent = 0
            self.lost += not self._is_first
        has_ended = is_closed(entry.state) and not is_since(entry.last_seen, self._now - SETTLE_TICKS)
        self._closing.discard(key)
        if is_closed(entry.state) and not has_ended:
            self._closing.add(key)
        if sent or has_ended:
            yield TrafficReading(key, packed, entry.started, sent, has_ended)

    def _final_reading(self, key: bytes, entry: bytes) -> Iterator[TrafficReading]:
        """Yield the final reading of a vanished connection, unless its end was already reported."""
        if key in self._closing or not _is_closed(entry):
            self._closing.discard(key)
            yield TrafficReading(key, entry, CtEntry.unpack(entry).started, 0, has_ended=True)


def _is_closed(entry: bytes) -> bool:
    return is_closed(entry[CtEntryOffset.STATE])


def _bytes_of(entry: CtEntry) -> int:
    return entry.side[0].bytes_ + entry.side[1].bytes_


class Backlog:
    """The unsent readings of one stream. ``began`` is the stream's start in coarse clock ticks.

    Attributes:
        period: Reporting period in whole seconds, so that streams can share scans.
        due: Event loop time of the next report.
        is_new: The stream started after the previous scan.
    """

    def __init__(self, wanted_seconds: float, began: int) -> None:
        self.period = round(min(max(wanted_seconds, 1), MAX_SECONDS))
        self.began = began
        self.due = 0.0
        self.is_new = True
        self._readings: dict[tuple[bytes, int], TrafficReading] = {}

    @property
    def is_full(self) -> bool:
        """Whether the backlog must be sent before its period ends."""
        return len(self._readings) >= MAX_READINGS

    def add(self, readings: Iterable[TrafficReading]) -> None:
        """Add readings, excluding the bytes that were sent before the stream began."""
        for reading in readings:
            connection = (reading.key, reading.started)
            if self.is_new and not is_since(reading.started, self.began):
                if reading.has_ended and has_moved(reading.entry, self.began):
                    self._readings[connection] = reading._replace(sent_bytes=0)
            elif previous := self._readings.get(connection):
                self._readings[connection] = reading._replace(sent_bytes=previous.sent_bytes + reading.sent_bytes)
            else:
                self._readings[connection] = reading

    def take(self, *, everything: bool) -> list[TrafficReading]:
        """Remove and return the readings of ended connections, or all readings.

        The largest come first, because the stream's rate limit may drop the rest.
        """
        ripe = [connection for connection, reading in self._readings.items() if everything or reading.has_ended]
        return sorted(map(self._readings.pop, ripe), key=lambda reading: -reading.sent_bytes)
