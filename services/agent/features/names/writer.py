"""Writes the zone files (:mod:`cilia.model.dns.zone`) from which ``cilia-dns`` answers queries.

A restarted agent begins with the existing files, so no DNS record is lost if NATS is down.
"""

import asyncio
import logging
import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from cilia.model.dns.files import NAMES_FILE
from cilia.model.dns.zone import ResolverSettings, Shard, ZoneRecord, read_shard, shard_of, shard_paths
from cilia.runtime.concurrency.notify import Broadcast, Wakeup
from cilia.runtime.files.disk import replace_file

log = logging.getLogger(__name__)

DEBOUNCE_SECONDS: Final = 0.02
RETRY_SECONDS: Final = 1.0
REPAIR_SECONDS: Final = 10.0
BATCH_SIZE: Final = 256
"""Records that are computed before the agent's other loops get a turn."""


class ZoneWriter:
    """Coalesces changes, and rewrites the files that they affect.

    Attributes:
        inherited: Keys of the previous agent's entries that no table has confirmed yet.
        error: Why the last write failed, or an empty string.
    """

    def __init__(self, directory: Path) -> None:
        self._settings_path, self._paths = directory / NAMES_FILE, shard_paths(directory)
        self._settings = b""
        self._shards: list[Shard] = [{} for _ in self._paths]
        self._pending: dict[str, Iterable[ZoneRecord]] = {}
        self._unwritten: dict[Path, bytes] = {}
        self._wake, self._flushed = Wakeup(), Broadcast()
        for shard, path in zip(self._shards, self._paths, strict=True):
            with suppress(OSError, ValueError):  # the tables restore a damaged file
                shard.update(read_shard(path))
        self.inherited = {key for shard in self._shards for key in shard}
        self.error = ""

    def put(self, key: str, records: Iterable[ZoneRecord]) -> None:
        """Replace an entry. ``records`` is iterated later, unless it is replaced again by then."""
        self.inherited.discard(key)
        self._pending[key] = records
        self._wake.set()

    def configure(self, settings: ResolverSettings) -> None:
        """Replace the resolver's settings."""
        if (encoded := msgspec.json.encode(settings)) != self._settings:
            self._settings = self._unwritten[self._settings_path] = encoded
            self._wake.set()

    async def wait_flushed(self) -> None:
        """Wait until :meth:`run` has tried to write all earlier changes."""
        for _ in range(2):  # the first round may have begun before the last change
            self._wake.set()
            await self._flushed.wait()

    async def run(self) -> None:
        """Write changes, and restore deleted files, until cancelled."""
        repair_at = 0.0
        while True:
            await self._wake.wait(RETRY_SECONDS if self.error else REPAIR_SECONDS)
            if (now := asyncio.get_running_loop().time()) >= repair_at:
                repair_at = now + REPAIR_SECONDS
                self._mark_missing_files()
            await self.flush()
            self._flushed.notify()
            await asyncio.sleep(DEBOUNCE_SECONDS)

    async def flush(self) -> None:
        """Write all pending changes. Files that cannot be written stay pending."""
        for number in await self._apply_pending():
            self._unwritten[self._paths[number]] = msgspec.msgpack.encode(self._shards[number])
        files, self._unwritten = self._unwritten, {}
        try:
            if files:
                await asyncio.to_thread(_write, files)
            self.error = ""
        except OSError as error:
            self._unwritten = files | self._unwritten
            self.error = f"failed to publish DNS names, so the resolver's answers may be outdated: {error}"

    async def _apply_pending(self) -> set[int]:
        """Update the pending entries, and return the numbers of the shards that changed."""
        changed, computed = set(), 0
        for key in list(self._pending):
            records = set()
            try:
                for record in self._pending.pop(key):
                    records.add(record)
                    if not (computed := computed + 1) % BATCH_SIZE:
                        await asyncio.sleep(0)
            except (ValueError, OSError) as error:
                log.error("failed to compute the DNS records of %s: %s", key, error)
            shard, entry = self._shards[shard_of(key)], msgspec.msgpack.encode(sorted(records)) if records else b""
            if shard.pop(key, b"") != entry:
                changed.add(shard_of(key))
            if entry:
                shard[key] = entry
        return changed

    def _mark_missing_files(self) -> None:
        for shard, path in zip(self._shards, self._paths, strict=True):
            if shard and not os.path.exists(path):
                self._unwritten[path] = msgspec.msgpack.encode(shard)
        if self._settings and not os.path.exists(self._settings_path):
            self._unwritten[self._settings_path] = self._settings


def _write(files: dict[Path, bytes]) -> None:
    for path, content in files.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        replace_file(path, content)
