"""Interface of a component's in-memory copy of its etcd data. No I/O.

The cache turns changes of etcd keys into updates of the tables that the component publishes on
NATS.
"""

from collections.abc import Iterable
from typing import Any, Generic, Protocol, Self, TypeVar, runtime_checkable

from msgspec import Struct

from cilia.contracts.ids import Revision
from cilia.contracts.tables import Table

K = TypeVar("K")
V = TypeVar("V")


class RowChange(Struct, Generic[K, V], frozen=True, gc=False):
    """A table row that was added or changed, or was deleted (``row`` is None)."""

    table: Table[K, V]
    key: K
    row: V | None


class Cache(Protocol):
    """A component's in-memory view of etcd, from which it builds its tables and makes decisions."""

    def clear(self) -> None:
        """Discard all state before a full reload from etcd."""
        ...

    def put(self, key: str, value: bytes, revision: Revision) -> Iterable[RowChange[Any, Any]]:
        """Apply a write of an etcd key, and return the resulting row changes."""
        ...

    def delete(self, key: str) -> Iterable[RowChange[Any, Any]]:
        """Apply the deletion of an etcd key, and return the resulting row changes."""
        ...


@runtime_checkable
class ReplaceableCache(Cache, Protocol):
    """A cache that keeps serving its old state while a second one is loaded."""

    def blank(self) -> Self:
        """Return an empty cache with the same settings and the same notifications."""
        ...

    def adopt(self, loaded: Self) -> Iterable[None]:
        """Take over the state of a loaded cache now; return the steps that free the old state."""
        ...
