"""The entries that the agent has sent, and their copy on disk.

The file is a journal of updates, so that a change costs one append. Each record has a length and a
checksum, and the first record is the full state.
"""

import logging
import struct
import zlib
from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from pathlib import Path
from typing import Final

import msgspec

from cilia.envoy.gateway_link import DENIAL_KINDS, EntryKey, EntryKind, Update
from cilia.runtime.files.disk import replace_file

log = logging.getLogger(__name__)

JOURNAL: Final = "journal"
MIN_GROWTH_BYTES: Final = 256 << 10
"""The journal is rewritten when it has doubled, and has grown by at least this much."""
_HEADER: Final = struct.Struct("!II")


class State:
    """The desired configuration.

    Attributes:
        lacking: Entries that neither the agent nor this replica has.
        is_complete: At some time, nothing was lacking. Until then the replica is not ready.
    """

    def __init__(self, directory: Path) -> None:
        self.entries: dict[EntryKey, bytes] = {}
        self.number = self.sequence = 0
        self.lacking: list[EntryKey] = []
        self.is_complete = False
        self._path = directory / JOURNAL
        self._room = -1  # bytes that may be appended; negative if the file must be rewritten
        self._has_failed = False
        try:
            for update in _read_records(self._path.read_bytes()):
                self._merge(update)
        except FileNotFoundError:
            pass
        except (OSError, ValueError, msgspec.DecodeError) as error:
            log.warning("failed to read all of the saved configuration, so the agent must send the rest: %s", error)

    def apply(self, update: Update) -> set[EntryKey]:
        """Merge and save an update. Return the keys of the entries that it changed."""
        changes = self._merge(update)
        if self.is_complete and (changes or self._room < 0):
            self._save(changes)
        return set(changes)

    def _merge(self, update: Update) -> dict[EntryKey, bytes | None]:
        changes = {key: value for key, value in update.entries.items() if self.entries.get(key) != value}
        if update.is_full:
            changes |= dict.fromkeys(self.entries.keys() - update.entries.keys() - set(update.unknown))
        if update.lacks_denials:
            changes = {key: value for key, value in changes.items() if not self._needs_denials(key)}
        if networks := [*map(ip_network, update.absent_networks)]:
            changes = {key: value for key, value in changes.items() if value or not _may_deny(key, networks)}
        for key, value in changes.items():
            if key[0] == EntryKind.SECRET and key in self.entries:
                self._room = -1  # a withdrawn key must not stay in the file
            if value is None:
                del self.entries[key]
            else:
                self.entries[key] = value
        self.number, self.sequence = update.number, update.sequence
        self.lacking = [key for key in update.unknown if key not in self.entries]
        self.is_complete = self.is_complete or not (self.lacking or update.lacks_denials)
        return changes

    def _needs_denials(self, key: EntryKey) -> bool:
        return key[0] in DENIAL_KINDS or (key[0] == EntryKind.BACKENDS and key not in self.entries)

    def _save(self, changes: dict[EntryKey, bytes | None]) -> None:
        record = _encode_record(Update(sequence=self.sequence, entries=changes))
        self._room -= len(record)
        try:
            if self._room >= 0 and self._path.exists():
                with self._path.open("ab") as file:
                    file.write(record)
            else:
                record = _encode_record(Update(sequence=self.sequence, entries=dict(self.entries), is_full=True))
                replace_file(self._path, record, is_private=True)
                self._room, self._has_failed = max(len(record), MIN_GROWTH_BYTES), False
        except OSError as error:
            if not self._has_failed:
                log.warning("failed to save the configuration, so a restart would need the agent: %s", error)
            self._room, self._has_failed = -1, True
            with suppress(OSError):
                self._path.unlink()  # an outdated copy could bring back withdrawn routes


def _may_deny(key: EntryKey, networks: Sequence[IPv4Network | IPv6Network]) -> bool:
    """Return True if an entry may deny a pod in some networks."""
    if key[0] == EntryKind.CLIENT:
        return any(ip_address(key[1]) in each for each in networks)
    return key[0] == EntryKind.DENIED


def _encode_record(update: Update) -> bytes:
    body = msgspec.msgpack.encode(update)
    return _HEADER.pack(len(body), zlib.crc32(body)) + body


def _read_records(data: bytes) -> Iterator[Update]:
    offset = 0
    while offset + _HEADER.size <= len(data):
        size, checksum = _HEADER.unpack_from(data, offset)
        body = data[offset + _HEADER.size : offset + _HEADER.size + size]
        if zlib.crc32(body) != checksum:
            raise ValueError(f"the record at byte {offset} of the file '{JOURNAL}' is damaged")
        yield msgspec.msgpack.decode(body, type=Update)
        offset += _HEADER.size + size
