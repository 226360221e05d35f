"""Interface of a component's cache, which turns etcd key changes into row changes. No I/O."""

from collections.abc import Iterable
from typing import Any, Generic, Protocol, Self, TypeVar, runtime_checkable

from msgspec import Struct

from cilia.contracts.ids import Revision
from cilia.contracts.tables import Table

K = TypeVar("K")
V = TypeVar("V")


class RowChange(Struct, Generic[K, V], frozen=True, gc=False):
    """A row of a table that appeared or changed, or went (None)."""

    table: Table[K, V]
    key: K
    row: V | None


class Cache(Protocol):
    """A service's view of etcd: keys folded into what its tables and its decisions need."""

    def clear(self) -> None:
        """Forget everything; the whole state follows."""
        ...

    def put(self, key: str, value: bytes, revision: Revision) -> Iterable[RowChange[Any, Any]]:
        """Fold a written key in; return the changes of tables that it means."""
        ...

    def delete(self, key: str) -> Iterable[RowChange[Any, Any]]:
        """Fold a deleted key in; return the changes of tables that it means."""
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
