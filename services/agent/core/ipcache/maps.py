"""Reads and writes the BPF map cilia_ipcache.

The map is pinned, so it outlives the agent. ``read`` and ``read_digest`` use a separate file
descriptor, so they may run outside the writer's thread, but only in one thread at a time.
"""

from collections.abc import Mapping
from functools import cache
from itertools import islice
from socket import htonl, ntohl
from typing import Final

from cilia.abi import maps
from cilia.abi.structs import IPCACHE_ENTRY_FORMAT, IPCACHE_KEY_FORMAT
from cilia.kernel.datapath.errors import MapFull
from cilia.kernel.datapath.objects import LoadedObject
from cilia.kernel.datapath.raw_map import RawMap
from services.agent.base.address import Prefix, pack_ip
from services.agent.base.reconcile.plan import Differences, WriteResult
from services.agent.core.ipcache.location import Location
from services.agent.core.ipcache.revisions import AddressRevisions

DIGEST_MODULUS: Final = 1 << 64
_ALL_WRITTEN: Final[WriteResult[Prefix]] = WriteResult()


class IpcacheMap:
    """The map cilia_ipcache, and a digest of its expected contents.

    The digest is the sum of the entries' hashes, which makes a drift check of 100,000 entries
    cheap. Native code computes it for the kernel's map, and each write updates the expected value.
    """

    def __init__(
        self, objects: LoadedObject, revisions: AddressRevisions, entries: dict[Prefix, Location] | None = None
    ) -> None:
        self._map, self._read_map = objects.map(maps.IPCACHE), objects.map(maps.IPCACHE)
        self._revisions = revisions
        self.entries: Final = self.read() if entries is None else entries
        """The entries found at startup. The reconciler's plan keeps them up to date."""
        self.digest = self.read_digest()
        """Digest of the entries as written."""
        self.writes = 0
        """Counter of the agent's own writes."""

    def close(self) -> None:
        """Close the map's file descriptors."""
        self._map.close()
        self._read_map.close()

    def read(self) -> dict[Prefix, Location]:
        """Return the entries in the kernel."""
        return _entries_in(self._read_map)

    def read_digest(self) -> int:
        """Return the digest of the entries in the kernel."""
        return self._read_map.digest()

    def write(self, changes: Mapping[Prefix, Location | None]) -> WriteResult[Prefix]:
        """Delete and write entries, and make the data plane re-evaluate the affected flows.

        Deletions come first, to free space. If the map fills up, the entries written so far still
        apply to existing flows.
        """
        upserts, previous, removes = {}, {}, []
        for prefix, location in changes.items():
            if location is None:
                removes.append(prefix)
            else:
                upserts[prefix] = location
            if present := self.entries.get(prefix):
                previous[prefix] = present
        if removes:
            self._map.delete_packed(b"".join(map(_pack_key, removes)))
        result, (keys, values) = _ALL_WRITTEN, _pack(upserts)
        try:
            self._map.update_packed(keys, values, len(upserts))
        except MapFull as full:
            result = WriteResult(full=str(full), left=set(islice(upserts, full.done, None)))
            keys, values = _pack(dict(islice(upserts.items(), full.done)))
            previous = {prefix: each for prefix, each in previous.items() if prefix not in result.left}
        self.digest = (self.digest + self._map.digest_packed(keys, values) - self._digest_of(previous)) % DIGEST_MODULUS
        self.writes += 1
        for prefix in changes:
            self._revisions.renew(prefix)
        return result

    def adopt(self, differences: Differences[Prefix, Location]) -> None:
        """Update the digest to match the differing entries that were found in the kernel."""
        found = {prefix: present for prefix, (present, _) in differences.items() if present is not None}
        written = {prefix: previous for prefix, (_, previous) in differences.items() if previous is not None}
        self.digest = (self.digest + self._digest_of(found) - self._digest_of(written)) % DIGEST_MODULUS

    def _digest_of(self, entries: Mapping[Prefix, Location]) -> int:
        return self._map.digest_packed(*_pack(entries)) if entries else 0


def read_ipcache(objects: LoadedObject) -> dict[Prefix, Location]:
    """Return the entries in the kernel. For a large cluster, call it in a worker thread."""
    with objects.map(maps.IPCACHE) as ipcache:
        return _entries_in(ipcache)


def _entries_in(ipcache: RawMap) -> dict[Prefix, Location]:
    entries, shared = {}, cache(int)  # many entries have the same identity or node
    keys, values = ipcache.dump()
    pairs = zip(IPCACHE_KEY_FORMAT.iter_unpack(keys), IPCACHE_ENTRY_FORMAT.iter_unpack(values), strict=True)
    for (length, address), (identity, tunnel, flags, owner) in pairs:
        entries[Prefix(int.from_bytes(address), length)] = Location(
            shared(identity), shared(ntohl(tunnel)), flags, owner
        )
    return entries


def _pack(entries: Mapping[Prefix, Location]) -> tuple[bytes, bytes]:
    return b"".join(map(_pack_key, entries)), b"".join(map(_pack_value, entries.values()))


def _pack_key(prefix: Prefix) -> bytes:
    return IPCACHE_KEY_FORMAT.pack(prefix.length, pack_ip(prefix.address))


def _pack_value(location: Location) -> bytes:
    return IPCACHE_ENTRY_FORMAT.pack(location.identity, htonl(location.tunnel), location.flags, location.owner)
