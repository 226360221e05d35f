"""A compact map for keys that nearly always have one value, such as the owners of an address."""

from collections.abc import Iterator
from typing import Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class MultiMap(Generic[K, V]):
    """Values by key, in the order of their addition. Only keys with several values need a list."""

    def __init__(self) -> None:
        self._newest: dict[K, V] = {}
        self._older: dict[K, list[V]] = {}

    def __iter__(self) -> Iterator[K]:
        return iter(self._newest)

    def newest(self, key: K) -> V | None:
        """Return the value that was added last, if there is one."""
        return self._newest.get(key)

    def values(self, key: K) -> tuple[V, ...]:
        """Return a key's values, oldest first."""
        return (*self._older.get(key, ()), self._newest[key]) if key in self._newest else ()

    def add(self, key: K, value: V) -> None:
        """Add a value that the key does not have."""
        if key in self._newest:
            self._older.setdefault(key, []).append(self._newest[key])
        self._newest[key] = value

    def remove(self, key: K, value: V) -> None:
        """Remove a value that the key has."""
        if (older := self._older.get(key)) is None:
            del self._newest[key]
            return
        if self._newest[key] == value:
            self._newest[key] = older.pop()
        else:
            older.remove(value)
        if not older:
            del self._older[key]
