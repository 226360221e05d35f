"""NATS messages that replicate a table, such as the list of nodes, to its subscribers.

A *snapshot* has the table's current rows, and a *delta* has an update. A *beacon* is a heartbeat
from which subscribers detect lost deltas. All three are msgpack arrays.

A subscriber first subscribes to deltas and buffers them. It then requests a snapshot from any
replica, and applies the deltas that are newer than the snapshot. ``cilia.table`` implements this
for all tables in :mod:`cilia.contracts.tables`.

In the shared form of ``resolved``, all messages have the negated epoch. Both forms describe the
same history, so only the magnitude orders them, but changes apply only to rows of the same sign.
A subscriber that knows only the flat form discards such messages as outdated.
"""

from typing import Generic, TypeVar

from cilia.contracts.tables import Row

K = TypeVar("K")
V = TypeVar("V")


class Delta(Row, Generic[K, V], frozen=True):
    """The changes of one shard in (``previous``, ``sequence``].

    A subscriber at sequence ``own`` applies the delta if the epoch matches and
    ``previous <= own < sequence``. It ignores the delta if ``sequence <= own``. Otherwise it has
    missed a change and requests a snapshot. Rows carry their latest state, so applying an overlap
    twice is harmless.
    """

    epoch: int
    """Identifies one history of etcd. Restoring etcd from a backup starts a new history with a
    higher number, and the higher epoch always wins.
    """
    previous: int
    sequence: int
    upserts: tuple[tuple[K, V], ...] = ()
    removes: tuple[K, ...] = ()
    part: int = 0
    parts: int = 1
    """Number of parts. A delta that is too large for one message is sent as parts 0..parts-1, in
    order, and the parts are applied together.
    """
    batch: int = 0
    """Distinguishes the parts of this delta from parts sent by another leader."""
    together: bool = False
    """The same operation changed other shards too, as a policy change does. The subscriber collects
    the deltas until the beacon that immediately follows them.
    """
    caution: int = 0
    """In ``resolved``: the latest revision whose new permissions may have to wait for other nodes
    (:class:`~.realisation.Grants`); 0 if there was none.
    """


class DeltaBatch(Row, Generic[K, V], frozen=True):
    """Independent deltas for all changed shards that one subscriber is known to have."""

    deltas: tuple[tuple[str, Delta[K, V]], ...]
    """Pairs of shard and delta."""


class Beacon(Row, frozen=True):
    """Heartbeat of a table, which lets a subscriber notice that it lost the last delta.

    A beacon is sent after changes and every second, or every 10 s while the table is idle.

    ``heads`` lists exactly the shards that changed
    in (``since``, ``sequence``]. A subscriber whose copy of a shard has reached both ``since`` and
    the shard's head is current as of ``sequence``. Any other subscriber must request the changes.

    If too many shards changed to list them, ``heads`` is None. Their deltas were all sent before
    the beacon, so a subscriber that missed no beacon and stayed connected has them. It verifies
    this with a request from time to time.
    """

    epoch: int
    since: int
    sequence: int
    """Sequence up to which the publisher has seen all changes."""
    heads: dict[str, int] | None = {}
    """Shard -> sequence of its latest change."""
    start: str = ""
    """With ``changed``, a :class:`~.recovery.Checkpoint`; empty if the table is not from etcd."""
    changed: int = 0
    """Revision of the last change that the publisher has seen in etcd."""


class SnapshotRequest(Row, frozen=True):
    """Request for the rows of one, several or all shards.

    With ``epoch`` and ``since``, it requests only the changes after ``since``, if the replica still
    has them.
    """

    epoch: int = 0
    since: int = 0
    at_least: int = 0
    """Sequence that the replica must reach before it responds. It waits for a limited time."""
    shards: tuple[str, ...] = ()
    """Shards to return if the subject addresses all shards; empty means every shard."""
    combines_rules: bool = False
    """The reader of ``resolved`` understands its shared form. Any other reader makes the whole
    cluster use the flat form.
    """


class SnapshotChunk(Row, Generic[K, V], frozen=True):
    """One part of the response to a :class:`SnapshotRequest`.

    All parts have the same ``sequence`` and arrive in order. A response for all shards mixes their
    rows; the shard of a row follows from its key.
    """

    epoch: int
    sequence: int
    since: int
    """The parts hold the changes in (``since``, ``sequence``]; 0 means a full snapshot."""
    part: int
    """Index of this part, from 0. If a part is missing, the whole response is invalid."""
    last: bool
    upserts: tuple[tuple[K, V], ...] = ()
    removes: tuple[K, ...] = ()
    packed: bytes = b""
    """Alternative to ``upserts``: the same array, compressed with zlib."""
