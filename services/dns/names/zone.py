"""Loads the DNS records that the agent has written, and answers queries from them."""

import logging
import random
import struct
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from cilia.contracts.networks import Isolation
from cilia.model.dns.message import (
    AUTHORITATIVE,
    CLASS_IN,
    RECURSION_AVAILABLE,
    TRUNCATED,
    Message,
    Rcode,
    Record,
    RecordType,
    build,
    encode_name,
    make_response,
)
from cilia.model.dns.views import HIDDEN, View, client_name, decode_view, owner_name, scoped_name
from cilia.model.dns.zone import CLUSTERSET, Shard, ZoneRecord, decode_entry, read_shard, shard_paths

log = logging.getLogger(__name__)

TTL_SECONDS: Final = 5
_FLAGS: Final = AUTHORITATIVE | RECURSION_AVAILABLE
_SOA_NUMBERS: Final = struct.pack("!5I", 1, 7200, 1800, 86_400, TTL_SECONDS)
_RECORD_BYTES: Final = 12  # without the data, if the name is compressed
_SRV_TARGET: Final = 6  # offset in the data


class Zone:
    """The cluster's domain, ``clusterset.local``, and the reverse names of their addresses."""

    def __init__(self, directory: Path, domain: str) -> None:
        self._paths = shard_paths(directory)
        self._versions: dict[Path, tuple[int, int, int]] = {}
        self._shards: dict[Path, Shard] = {}
        self._records: dict[bytes, list[ZoneRecord]] = {}
        self._children = Counter[bytes]()
        """Number of names below each name. They make it exist even without records (RFC 8020)."""
        self._apexes = {encode_name(domain), encode_name(CLUSTERSET)}
        self._soa = encode_name(f"ns.dns.{domain}") + encode_name(f"hostmaster.{domain}") + _SOA_NUMBERS
        self._add((apex, RecordType.SOA, self._soa) for apex in self._apexes)
        self._add([(encode_name(f"dns-version.{domain}"), RecordType.TXT, b"\x051.1.0")])
        self._add([(encode_name(f"dns-version.{CLUSTERSET}"), RecordType.TXT, b"\x051.0.0")])

    def refresh(self) -> bool:
        """Reload changed files; return True if there were any. Unreadable files are skipped."""
        has_changed = False
        for path in self._paths:
            try:
                found = path.stat()
            except OSError:
                continue
            version = found.st_ino, found.st_mtime_ns, found.st_size
            if version != self._versions.get(path):
                self._versions[path], has_changed = version, True
                try:
                    self._load(path)
                except (OSError, ValueError) as error:
                    log.error("failed to read %s, keeping the DNS records last read from that file: %s", path, error)
        return has_changed

    def view_of(self, client: str) -> bytes:
        """Return the encoded view of a client's address; empty if it is on no Docker network."""
        found = self._records.get(client_name(client))
        return found[-1][2] if found else b""

    def answer(self, query: Message, max_bytes: int, view: View | None = None) -> bytes | None:
        """Return the response, or None if the name belongs to the upstream servers."""
        requested, kind, dns_class = query.question
        name = requested.lower()
        apex = next(filter(self._apexes.__contains__, _suffixes(name)), None)
        records = self._visible_records(name, view) if view else self._records.get(name, [])
        is_internal = view is not None and view.isolation is Isolation.INTERNAL
        if apex is None and not (records or is_internal or name in self._records):
            return None
        if dns_class != CLASS_IN:
            return build(make_response(query, Rcode.REFUSED))
        if found := {each for each in records if kind in (each[1], RecordType.ANY)}:
            return self._respond(query, list(found), max_bytes)
        rcode = Rcode.NOERROR if records or name in self._children else Rcode.NXDOMAIN
        soa = Record(apex or requested, RecordType.SOA, TTL_SECONDS, self._soa)
        wire = build(make_response(query, rcode, flags=_FLAGS, authorities=[soa]))
        return wire if len(wire) <= max_bytes else build(make_response(query, rcode, flags=_FLAGS))

    def _visible_records(self, name: bytes, view: View) -> list[ZoneRecord]:
        """Return the records of a name that a container may see."""
        found = [(name, *each[1:]) for net in view.networks for each in self._records.get(scoped_name(name, net), ())]
        for record in self._records.get(name, ()):
            if not any(view.needs_network(decode_view(each[2])) for each in self._records.get(owner_name(record), ())):
                found.append(record)
        return found

    def _respond(self, query: Message, found: list[ZoneRecord], max_bytes: int) -> bytes:
        """Return as many records as fit, in random order, because most clients use the first."""
        response = make_response(query, flags=_FLAGS)
        free_bytes, answers = max_bytes - len(build(response)), list[Record]()
        for _, kind, data in random.sample(found, min(len(found), max_bytes // _RECORD_BYTES)):
            free_bytes -= _RECORD_BYTES + len(data)
            if free_bytes < 0:
                return build(response._replace(flags=response.flags | TRUNCATED, answers=tuple(answers)))
            answers.append(Record(query.question.name, kind, TTL_SECONDS, data))
        targets = {each.data[_SRV_TARGET:] for each in answers if each.type == RecordType.SRV}
        addresses = [
            Record(name, kind, TTL_SECONDS, data)
            for each in targets
            for name, kind, data in self._records.get(each, ())
        ]
        if sum(_RECORD_BYTES + len(each.name) + len(each.data) for each in addresses) > free_bytes:
            addresses = []
        return build(response._replace(answers=tuple(answers), additionals=(*addresses, *response.additionals)))

    def _load(self, path: Path) -> None:
        old, new = self._shards.get(path, {}), read_shard(path)
        changed = [key for key in old.keys() | new.keys() if old.get(key) != new.get(key)]
        # All entries are decoded first, so that a damaged one leaves the zone unchanged.
        pairs = [(_records_of(old, key), _records_of(new, key)) for key in changed]
        for before, after in pairs:
            self._add(after - before)
            self._remove(before - after)
        self._shards[path] = new

    def _add(self, records: Iterable[ZoneRecord]) -> None:
        for record in records:
            if record[0] not in self._records:
                self._count_parent_names(record[0], 1)
            self._records.setdefault(record[0], []).append(record)

    def _remove(self, records: frozenset[ZoneRecord]) -> None:
        """Remove one copy of each record. Two entries can have the same one."""
        for name in {each[0] for each in records}:
            copies = Counter(self._records.pop(name))
            if kept := [each for each, count in copies.items() for _ in range(count - (each in records))]:
                self._records[name] = kept
            else:
                self._count_parent_names(name, -1)

    def _count_parent_names(self, name: bytes, step: int) -> None:
        if name.startswith(HIDDEN) or name.endswith((b"\x07in-addr\x04arpa\0", b"\x03ip6\x04arpa\0")):
            return
        for parent in _suffixes(name[name[0] + 1 :]):
            self._children[parent] += step
            if not self._children[parent]:
                del self._children[parent]


def _records_of(shard: Shard, key: str) -> frozenset[ZoneRecord]:
    return decode_entry(shard[key]) if key in shard else frozenset()


def _suffixes(name: bytes) -> Iterator[bytes]:
    """Yield a name and its parents, without the root."""
    while len(name) > 1:
        yield name
        name = name[name[0] + 1 :]
