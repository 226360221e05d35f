"""Streams the contents of some etcd prefixes: a snapshot, then all changes in revision order.

The order spans all the prefixes, so a consumer always sees a consistent state of etcd at one
revision. If etcd has compacted the needed revisions, the stream restarts with a new snapshot.
"""

import logging
from collections.abc import AsyncGenerator, Iterable, Iterator, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final

from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.time_slice import run_sliced
from cilia.runtime.errors import Unavailable
from cilia.store.kvstore.client import LARGE_READ_RETRIES, Etcd
from cilia.store.kvstore.errors import Compacted
from cilia.store.kvstore.history import Restored
from cilia.store.kvstore.listing import Listing
from cilia.store.kvstore.operations import Event, Record
from cilia.store.kvstore.restore_detector import RestoreDetector

log = logging.getLogger(__name__)

FIRST_DELAY_SECONDS: Final = 0.2
MAX_DELAY_SECONDS: Final = 0.5


@dataclass(frozen=True, slots=True)
class Reset:
    """A snapshot of all records under the prefixes at ``revision``. It replaces earlier state."""

    revision: int
    records: Iterable[Record]
    """Records in the order of the prefixes. Each iteration decodes them, so do not collect them."""

    @property
    def events(self) -> Iterator[Event]:
        """The records as the writes that would fill an empty cache."""
        return (Event(record, removed=False) for record in self.records)

    def below(self, prefix: str) -> Iterator[Record]:
        """Return the records whose keys begin with ``prefix``, without a pass over all others."""
        if isinstance(self.records, Listing):
            return self.records.below(prefix)
        return (record for record in self.records if record.key.startswith(prefix))

    def events_below(self, prefix: str) -> Iterator[Event]:
        """Return the records of :meth:`below` as writes."""
        return (Event(record, removed=False) for record in self.below(prefix))


@dataclass(frozen=True, slots=True)
class Changes:
    """The changes in (``previous``, ``revision``], in order. If empty, it shows that etcd is up."""

    previous: int
    revision: int
    events: tuple[Event, ...]

    def events_below(self, prefix: str) -> Iterator[Event]:
        """Return the events whose keys begin with ``prefix``."""
        return (event for event in self.events if event.key.startswith(prefix))


async def replicate(
    etcd: Etcd, root: str, prefixes: Sequence[str], detector: RestoreDetector | None = None
) -> AsyncGenerator[Reset | Changes, None]:
    """Yield a :class:`Reset`, and then :class:`Changes` indefinitely.

    Args:
        root: Common prefix of all ``prefixes``. A single watch on it keeps their events in order.
        prefixes: The key prefixes to replicate.
        detector: Receives the newest events, so that the caller can check for a restore too.

    Raises:
        Unavailable: etcd did not respond to the first read. Later failures are retried.
        Restored: etcd has lost changes that were already yielded.
    """
    interest = tuple(prefixes)
    revision, backoff = 0, Backoff(FIRST_DELAY_SECONDS, MAX_DELAY_SECONDS)
    detector = detector or RestoreDetector()
    while True:
        try:
            await detector.check(etcd, revision)
            records, revision = await _read_snapshot(etcd, interest)
            yield Reset(revision, records)
            detector.begin([records.newest] if records.newest else [])
            del records
            backoff.reset()
            async with aclosing(etcd.watch(root, revision + 1)) as batches:
                async for batch in batches:
                    if batch.resumed:
                        await detector.check_with_retry(etcd, revision)
                    detector.add(batch.events)
                    events = tuple(event for event in batch.events if event.key.startswith(interest))
                    yield Changes(revision, batch.revision, events)
                    revision = batch.revision
        except Compacted as error:
            log.info("failed to resume the etcd watch of %s, will read all its keys again: %s", root, error)
        except Restored:
            raise
        except Unavailable as error:
            if not revision:
                raise
            log.info("failed to read %s from etcd, will retry: %s", root, error)
            await backoff.sleep()


async def _read_snapshot(etcd: Etcd, prefixes: tuple[str, ...]) -> tuple[Listing, int]:
    records, revision = Listing(), 0
    for prefix in prefixes:
        async for page, at in etcd.pages(prefix, revision=revision, retries=LARGE_READ_RETRIES):
            await run_sliced(records.extend(page))
            revision = at
    return records, revision
