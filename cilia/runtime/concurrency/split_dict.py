"""A mapping for millions of keys that never blocks the event loop.

A dict copies all its entries whenever it has used up its slots, even if its size is constant. With
a million keys that takes over 100 ms, so a large mapping is split into many dicts by hash.
"""

from collections.abc import Iterator, MutableMapping
from typing import Final, TypeVar

K = TypeVar("K")
V = TypeVar("V")

SPLIT_THRESHOLD: Final = 16_384
PART_COUNT: Final = 251


class SplitDict(MutableMapping[K, V]):
    """An unordered mapping. It may change while its keys are iterated."""

    def __init__(self) -> None:
        self._parts: list[dict[K, V]] = [{}]
        self._count = 1

    def __len__(self) -> int:
        return sum(map(len, self._parts))

    def __bool__(self) -> bool:
        return any(self._parts)

    def __iter__(self) -> Iterator[K]:
        for part in self._parts:
            yield from tuple(part)

    def __contains__(self, key: object) -> bool:
        return key in self._parts[hash(key) % self._count]

    def __getitem__(self, key: K) -> V:
        return self._parts[hash(key) % self._count][key]

    def __delitem__(self, key: K) -> None:
        del self._parts[hash(key) % self._count][key]

    def __setitem__(self, key: K, value: V) -> None:
        part = self._parts[hash(key) % self._count]
        part[key] = value
        if self._count == 1 and len(part) > SPLIT_THRESHOLD:
            self._parts, self._count = [{} for _ in range(PART_COUNT)], PART_COUNT
            self.update(part)

    def get(self, key: K) -> V | None:  # type: ignore[override]
        """Return a key's value, or None."""
        return self._parts[hash(key) % self._count].get(key)

    def take(self, key: K) -> V | None:
        """Remove a key if it exists; return its value, or None."""
        return self._parts[hash(key) % self._count].pop(key, None)

    def clear(self) -> None:
        """Remove all keys."""
        self._parts, self._count = [{}], 1

    def drain(self) -> Iterator[None]:
        """Remove all keys in steps, because freeing a million values takes long too."""
        for part in self._parts:
            part.clear()
            yield
