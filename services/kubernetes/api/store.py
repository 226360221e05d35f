"""Caches the Kubernetes objects of one kind, and notifies listeners of changes. No I/O.

Only the fields that Cilia uses are kept.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Generic, TypeVar

from cilia.runtime.concurrency.split_dict import SplitDict

T = TypeVar("T")


class Store(Generic[T]):
    """Objects by key; its reflector is the only writer."""

    def __init__(self) -> None:
        self._objects = SplitDict[str, T]()
        self._subscribers: list[Callable[[str], None]] = []

    @property
    def objects(self) -> Mapping[str, T]:
        """Live view, by ``namespace/name``, or by name where the kind has no namespaces.

        An iteration over its keys may pause, even if objects change meanwhile.
        """
        return self._objects

    @contextmanager
    def subscribe(self, changed: Callable[[str], None], *, from_now: bool = False) -> Iterator[None]:
        """Call ``changed`` with the key of each existing object, and then for every change.

        The callback should only record the key, and leave the work to a loop.

        Args:
            from_now: Skip the existing objects, because the caller iterates over them itself.
        """
        for key in () if from_now else self._objects:
            changed(key)
        self._subscribers.append(changed)
        try:
            yield
        finally:
            self._subscribers.remove(changed)

    def put(self, key: str, found: T | None) -> None:
        """Store or remove (None) an object. Listeners are notified only if it has changed."""
        if self._objects.get(key) == found:
            return
        if found is None:
            del self._objects[key]
        else:
            self._objects[key] = found
        for changed in self._subscribers:
            changed(key)
