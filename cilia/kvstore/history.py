"""Keeps revisions increasing when etcd is restored from a backup.

A restored etcd reuses revision numbers, but table sequences, incarnations and acknowledgements all
depend on their order. Each restore therefore starts a new *history*, whose number prefixes the
revision: revision 7 in history 2 is 2,000,000,000,007. These revisions never decrease or repeat.
"""

from typing import Any

from cilia.errors import Unavailable


class Restored(Unavailable):
    """etcd doesn't know what it told before; ``known`` is a revision of that, from this client's
    history.
    """

    def __init__(self, known: int, found: str) -> None:
        super().__init__("etcd", f"it was restored from a backup: revision {known} was seen earlier, but {found}")
        self.known = known


class Horizon:
    """Newest of what etcd has told, and so must still know. Revisions are etcd's own."""

    def __init__(self) -> None:
        self.revision = 0
        """The newest."""
        self._cluster = 0
        self._loss: Restored | None = None

    def require_whole(self) -> None:
        """Let nothing be written to an etcd whose history isn't begun yet.

        Raises:
            Restored: It has lost something.
        """
        if self._loss is not None:
            raise self._loss

    def follow(self, known: int, header: Any) -> None:
        """Take the header of an answer that can't be stale.

        Args:
            known: The newest revision when the question was sent: answers may overtake each other.

        Raises:
            Restored: It has lost something.
        """
        if header.revision < known or self._cluster not in (0, header.cluster_id):
            self._loss = Restored(known, f"cluster {header.cluster_id:x} is at {header.revision}")
            raise self._loss
        self._cluster = header.cluster_id
        self.revision = max(self.revision, header.revision)
