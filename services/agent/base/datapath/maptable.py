"""Adapts a BPF map to a reconciler's table interface, converting objects to and from entries."""

from collections.abc import Callable, Iterable, Mapping
from typing import Generic, TypeVar

from cilia.abi.codec import K, MapLayout, V
from cilia.kernel.datapath.errors import MapFull
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.base.reconcile.plan import WriteResult

Object = TypeVar("Object")
State = TypeVar("State")


def _ignore(_: Iterable[object]) -> None:
    return


class MapTable(Generic[Object, State, K, V]):
    """A pinned map, which outlives the agent.

    ``read`` has its own file descriptor, so it may run outside the writer's thread, but only in one
    thread at a time.

    Args:
        pack_key, pack_value: Convert an object to a map key, and its state to a map value.
        unpack: Converts a map entry to an object and its state.
        written: Called with the objects that were written or removed.
    """

    def __init__(
        self,
        objects: LoadedObject,
        layout: MapLayout[K, V],
        *,
        pack_key: Callable[[Object], K],
        pack_value: Callable[[State], V],
        unpack: Callable[[K, V], tuple[Object, State]],
        written: Callable[[Iterable[Object]], None] = _ignore,
    ) -> None:
        self._map, self._read_map = objects.map(layout), objects.map(layout)
        self._pack_key = pack_key
        self._pack_value = pack_value
        self._unpack = unpack
        self._written = written

    def close(self) -> None:
        """Close the map's file descriptors."""
        self._map.close()
        self._read_map.close()

    def read(self) -> dict[Object, State]:
        """Return all objects in it."""
        return dict(self._unpack(key, value) for key, value in self._read_map.items())

    def write(self, changes: Mapping[Object, State | None]) -> WriteResult[Object]:
        """Delete the objects whose state is None, and then write the others until the map is
        full.
        """
        upserts = [(each, state) for each, state in changes.items() if state is not None]
        self._map.delete_many(self._pack_key(each) for each, state in changes.items() if state is None)
        try:
            self._map.update_many((self._pack_key(each), self._pack_value(state)) for each, state in upserts)
        except MapFull as full:
            left = frozenset(each for each, _ in upserts[full.done :])
            self._written(changes.keys() - left)
            return WriteResult(full=str(full), left=left)
        self._written(changes)
        return WriteResult()
