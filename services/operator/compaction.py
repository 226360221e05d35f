"""Detects an etcd that does not compact its history, and so will fill up.

Cilia does not compact etcd itself. A compaction discards the history of every key, also of other
programs that share the etcd, and newer versions allow it only to root. etcd does not report its
compaction settings either, so the operator observes whether the oldest readable revision advances.
That works for every compaction mode, and for an external compactor such as kube-apiserver.
"""

from collections.abc import Callable

from cilia.store.kvstore import Compacted, Etcd


class CompactionMonitor:
    """Observes etcd's oldest revision. A check costs two reads of one key, more after a compaction.

    Args:
        key: A key that the operator may read. It does not have to exist.
        clock: Monotonic time in seconds.
    """

    def __init__(self, etcd: Etcd, key: str, clock: Callable[[], float]) -> None:
        self._etcd = etcd
        self._key = key
        self._clock = clock
        self._oldest = 0
        self._has_compacted = False
        self._newest = 0
        """Newest revision at the first check, or at the check that found the last compaction."""
        self._growing_since: float | None = None
        """Time of the first check that found a write after ``_newest``."""

    async def is_overdue(self, max_seconds: float) -> bool | None:
        """Return true if no compaction has followed a write for longer than ``max_seconds``.

        An idle etcd is never overdue, because it may have nothing to compact.

        Returns:
            None until this process has seen a compaction or the timeout.

        Raises:
            Unavailable: etcd does not respond.
        """
        _, newest = await self._etcd.range(self._key, keys_only=True)
        if not self._oldest or not await self._is_readable(self._oldest):
            oldest = await self._find_oldest(newest)
            self._has_compacted = self._oldest > 0
            self._oldest, self._newest, self._growing_since = oldest, newest, None
        if self._growing_since is None and newest > self._newest:
            self._growing_since = self._clock()
        if self._growing_since is not None and self._clock() - self._growing_since > max_seconds:
            return True
        return False if self._has_compacted else None

    async def _find_oldest(self, newest: int) -> int:
        """Return the oldest readable revision, by bisection."""
        compacted, readable = self._oldest, newest
        while readable - compacted > 1:
            middle = (compacted + readable) // 2
            if await self._is_readable(middle):
                readable = middle
            else:
                compacted = middle
        return readable

    async def _is_readable(self, revision: int) -> bool:
        try:
            await self._etcd.range(self._key, revision=revision, keys_only=True)
        except Compacted:
            return False
        return True
