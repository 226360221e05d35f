"""One-to-many indexes that drop a key when its last value is removed."""

from collections.abc import Mapping
from typing import Generic, TypeVar

G = TypeVar("G")
K = TypeVar("K")
V = TypeVar("V")


def assign(values: dict[K, V], key: K, value: V | None) -> None:
    """Set a key's value; None removes it."""
    if value is None:
        values.pop(key, None)
    else:
        values[key] = value


class Index(Generic[G, K, V]):
    """Values by group and key."""

    def __init__(self) -> None:
        self.groups: dict[G, dict[K, V]] = {}

    def __getitem__(self, group: G) -> Mapping[K, V]:
        return self.groups.get(group, {})

    def set(self, group: G, key: K, value: V | None) -> None:
        """Set a value; None removes it."""
        values = self.groups.setdefault(group, {})
        assign(values, key, value)
        if not values:
            del self.groups[group]
