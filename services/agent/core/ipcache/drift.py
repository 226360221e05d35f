"""Detects and repairs external changes to the BPF map cilia_ipcache.

The map can be large, so individual entries are compared only if a digest of the map differs.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol

from services.agent.base.address import HOST_BITS, Prefix, cidr_of
from services.agent.base.datapath.drift.loop import read_between_writes
from services.agent.base.datapath.drift.reporter import Drift, summarise_drift
from services.agent.base.reconcile.plan import Differences
from services.agent.core.ipcache.location import Location
from services.agent.core.ipcache.reconciler import IpcacheReconciler

MAX_INCONCLUSIVE: Final = 10
"""If writes overlap the digest in this many checks in a row, the entries are compared anyway."""


class DigestedTable(Protocol):
    """Kernel table with a digest, such as :class:`IpcacheMap`."""

    digest: int
    writes: int

    def read(self) -> dict[Prefix, Location]:
        """Return the entries in the kernel."""
        ...

    def read_digest(self) -> int:
        """Return the digest of the entries in the kernel."""
        ...

    def adopt(self, differences: Differences[Prefix, Location], /) -> None:
        """Update the digest to match the differing entries that were found in the kernel."""
        ...


class IpcacheDrift:
    """Checks cilia_ipcache for drift, and makes the reconciler repair it.

    Args:
        in_thread: Runs a function in a worker thread.
        renew_all: Makes the data plane re-evaluate all flows.
    """

    def __init__(
        self,
        reconciler: IpcacheReconciler,
        table: DigestedTable,
        in_thread: Callable[..., Awaitable[Any]],
        renew_all: Callable[[], None],
    ) -> None:
        self._reconciler = reconciler
        self._table = table
        self._in_thread = in_thread
        self._renew_all = renew_all
        self._inconclusive = 0

    async def check_drift(self) -> list[Drift]:
        """Check and repair the map once, and return the differences."""
        digest = await read_between_writes(lambda: self._in_thread(self._table.read_digest), self._write_count)
        self._inconclusive = (self._inconclusive + 1) % MAX_INCONCLUSIVE if digest is None else 0
        if self._inconclusive or digest == self._table.digest:
            return []
        self._reconciler.plan.begin_check()  # a large map is rarely read without a write in between
        found: dict[Prefix, Location] = await self._in_thread(self._table.read)
        differences: Differences[Prefix, Location] = {}
        for some in self._reconciler.plan.compare(found):
            self._table.adopt(some)
            differences |= some
            await asyncio.sleep(0)
        await self._reconciler.write_all()
        if any(prefix.length < HOST_BITS for prefix in differences):
            self._renew_all()
        described = (
            f"{cidr_of(prefix)} was {present or 'missing'}, not {written or 'missing'}"
            for prefix, (present, written) in differences.items()
        )
        return [summarise_drift("ipcache", described, len(differences))] if differences else []

    def _write_count(self) -> int:
        return self._table.writes
