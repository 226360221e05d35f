"""A mapping of ``namespace/name`` keys that is divided by namespace. No I/O.

Resizing or copying one dictionary of a million pods would block the event loop, and churn makes a
dictionary resize again and again.
"""

from collections.abc import Iterator, MutableMapping
from typing import TypeVar

T = TypeVar("T")


class Namespaced(MutableMapping[str, T]):
    """Values by key. It may change during an iteration, which can then yield removed keys."""

    def __init__(self) -> None:
        self._parts: dict[str, dict[str, T]] = {}

    def keys_in(self, namespace: str) -> list[str]:
        """Return the keys that have this text before their first slash."""
        return list(self._parts.get(namespace, ()))

    def __getitem__(self, key: str) -> T:
        return self._parts[_namespace_of(key)][key]

    def __setitem__(self, key: str, value: T) -> None:
        self._parts.setdefault(_namespace_of(key), {})[key] = value

    def __delitem__(self, key: str) -> None:
        namespace = _namespace_of(key)
        del self._parts[namespace][key]
        if not self._parts[namespace]:
            del self._parts[namespace]

    def __iter__(self) -> Iterator[str]:
        for namespace in list(self._parts):
            yield from self.keys_in(namespace)

    def __len__(self) -> int:
        return sum(map(len, self._parts.values()))


def _namespace_of(key: str) -> str:
    namespace, slash, _ = key.partition("/")
    return namespace if slash else ""
