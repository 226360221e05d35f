"""Stores recorded flows in etcd as incremental chunks, which are merged when there are many.

A later chunk overrides an earlier one. The cost of a write thus depends only on the changes, and a
crash between merging and deleting old chunks loses nothing. 100,000 merged flows take about 4 MB.
"""

import re
import secrets
import time
import zlib
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import msgspec

from cilia.contracts.flows import RecordedFlow
from cilia.contracts.keys import Keys, RecordSummary
from cilia.contracts.saved_state import earlier_flows
from cilia.runtime.concurrency.time_slice import TimeSlice, run_sliced
from cilia.store.kvstore import Etcd, TransactionTooLarge
from cilia.store.replica.unreadable import Unreadable
from services.recorder.flow_table import FlowTable

CHUNK_FLOWS: Final = 2000
"""Maximum number of flows in one chunk. A chunk that exceeds etcd's size limit is split."""
SPARE_CHUNKS: Final = 64
"""Number of surplus chunks that may accumulate before all chunks are merged."""
_QUERIES: Final = "-dns"
"""Key suffix of chunks with DNS queries."""
_REQUESTS: Final = "-http"
"""Key suffix of chunks with HTTP requests."""
_SUMMARY: Final = "summary"
_CHUNK_KEY: Final = re.compile(r"\d{20}-[0-9a-f]{8}" f"({_QUERIES}|{_REQUESTS})?")
_FLOWS_DECODER: Final = msgspec.json.Decoder(tuple[RecordedFlow, ...])
_SUMMARY_DECODER: Final = msgspec.json.Decoder(RecordSummary)


def read_flows(piece: bytes) -> tuple[RecordedFlow, ...]:
    """Decode the flows of a chunk.

    Raises:
        zlib.error, msgspec.DecodeError: The chunk is corrupt.
    """
    return _FLOWS_DECODER.decode(zlib.decompress(piece))


class FlowStore:
    """Persists recorded flows. A replica loads them when it is elected, and writes while it
    leads.
    """

    def __init__(self, etcd: Etcd, keys: Keys, *, clock_ns: Callable[[], int] = time.time_ns) -> None:
        self._etcd = etcd
        self._keys = keys
        self._clock_ns = clock_ns
        self._pieces: list[str] = []
        self._joined = 0
        """The number of chunks that the last merge produced."""
        self._newest_ns = 0
        """The timestamp in the newest chunk's key. It always increases, even if the clock does
        not.
        """
        self._summary = b""

    async def load(self, limit: int) -> FlowTable:
        """Load the stored flows into a table.

        Raises:
            Unavailable: etcd does not respond.
        """
        table, self._pieces = await self._read(self._keys.flows, limit)
        times = (int(key.removeprefix(self._keys.flows).partition("-")[0]) for key in self._pieces)
        self._newest_ns = max(times, default=0)
        return table

    async def load_earlier(self, limit: int) -> FlowTable | None:
        """Load the flows of a lost etcd, if they have been written back completely."""
        prefix = earlier_flows(self._keys)
        return (await self._read(prefix, limit))[0] if await self._etcd.get(prefix + _SUMMARY) else None

    async def delete_earlier(self) -> None:
        """Delete the flows of :meth:`load_earlier`."""
        await self._etcd.delete_prefix(earlier_flows(self._keys))

    async def _read(self, prefix: str, limit: int) -> tuple[FlowTable, list[str]]:
        records, _ = await self._etcd.range(prefix)
        pieces = [record for record in records if _CHUNK_KEY.fullmatch(record.key.removeprefix(prefix))]
        summary, unreadable = RecordSummary(since_ns=self._clock_ns()), Unreadable()
        for each in records:
            if each.key == prefix + _SUMMARY:
                summary = unreadable.guard(each.key, partial(_SUMMARY_DECODER.decode, each.value), summary)
        table = FlowTable(limit, since_ns=summary.since_ns)
        table.evicted = summary.evicted
        decoded = (unreadable.guard(each.key, partial(read_flows, each.value), None) for each in pieces)
        await run_sliced(step for flows in decoded for step in table.restore(flows or ()))
        return table, [record.key for record in pieces]

    async def write(self, table: FlowTable, *, counts: bool) -> None:
        """Write the new flows. With ``counts``, also write flows whose counters have changed.

        Raises:
            Unavailable: etcd does not respond. Unwritten flows stay marked in the table.
        """
        new, time_slice, written = set(table.new), TimeSlice(), dict[str, RecordedFlow]()
        for key in (*new, *(table.grown if counts else ())):
            if flow := table.rows.get(key):
                written[key] = flow
            await time_slice.maybe_yield()
        await self._put(list(written.values()))
        for key, flow in written.items():
            table.new.discard(key)
            if table.rows.get(key) is flow:  # otherwise it has grown meanwhile
                table.grown.discard(key)
            await time_slice.maybe_yield()
        summary = msgspec.json.encode(RecordSummary(table.since_ns, table.evicted))
        if summary != self._summary and (new or counts):
            await self._etcd.put(self._keys.flow_summary, summary)
            self._summary = summary
        if len(self._pieces) > SPARE_CHUNKS + max(len(table.rows) // CHUNK_FLOWS, self._joined - 1):
            await self._merge_chunks(table)

    async def _merge_chunks(self, table: FlowTable) -> None:
        old, self._pieces = self._pieces, []
        try:
            await self._put(list(table.rows.values()))
        finally:
            self._pieces = old + self._pieces
        await self._etcd.delete_many(old)
        self._pieces = self._pieces[len(old) :]
        self._joined = len(self._pieces)

    async def _put(self, flows: Sequence[RecordedFlow]) -> None:
        await self._put_chunks([flow for flow in flows if not flow.query and not flow.request], "")
        await self._put_chunks([flow for flow in flows if flow.request], _REQUESTS)
        await self._put_chunks([flow for flow in flows if flow.query], _QUERIES)

    async def _put_chunks(self, flows: Sequence[RecordedFlow], suffix: str, max_flows: int = CHUNK_FLOWS) -> None:
        for at in range(0, len(flows), max_flows):
            some = flows[at : at + max_flows]
            self._newest_ns = max(self._clock_ns(), self._newest_ns + 1)
            key = f"{self._keys.flows}{self._newest_ns:020}-{secrets.token_hex(4)}{suffix}"
            try:
                await self._etcd.put(key, zlib.compress(msgspec.json.encode(some)))
            except TransactionTooLarge:
                if len(some) == 1:
                    raise
                await self._put_chunks(some, suffix, (len(some) + 1) // 2)
            else:
                self._pieces.append(key)
