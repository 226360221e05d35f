"""Keeps revision numbers increasing when etcd is restored from a backup.

A restored etcd reuses revision numbers, but Cilia orders table updates, node registrations and
acknowledgements by them. Each restore therefore starts a new numbered period, called a *history*.
Its number is put in front of etcd's revision: revision 7 in history 2 is 2,000,000,000,007. These
combined revisions never decrease or repeat.
"""

from typing import Any

from cilia.runtime.errors import Unavailable


class Restored(Unavailable):
    """etcd was restored from a backup: it has lost revision ``known``, which this client saw."""

    def __init__(self, known: int, found: str) -> None:
        super().__init__("etcd", f"it was restored from a backup: revision {known} was seen earlier, but {found}")
        self.known = known


class RevisionGuard:
    """Detects a restore from response headers: a lower revision, or a different cluster ID."""

    def __init__(self) -> None:
        self.revision = 0
        """The highest revision seen so far, as etcd's own number."""
        self._cluster = 0
        self._loss: Restored | None = None

    @property
    def cluster_id(self) -> int:
        """etcd's cluster ID; 0 before the first response."""
        return self._cluster

    def check_not_restored(self) -> None:
        """Block requests to a restored etcd until the client has started a new history.

        Raises:
            Restored: A restore was detected.
        """
        if self._loss is not None:
            raise self._loss

    def follow(self, known: int, header: Any) -> None:
        """Check and record the header of a linearizable response.

        Args:
            known: The highest revision seen when the request was sent. The current value cannot be
                used, because responses may arrive out of order.

        Raises:
            Restored: The header has a lower revision or a different cluster ID.
        """
        if header.revision < known or self._cluster not in (0, header.cluster_id):
            self._loss = Restored(known, f"cluster {header.cluster_id:x} is at revision {header.revision}")
            raise self._loss
        self._cluster = header.cluster_id
        self.revision = max(self.revision, header.revision)
