"""Caches the relevant fields of one kind's objects, and notifies listeners of changes. No I/O."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Generic, TypeVar

from cilia.concurrency.split_dict import SplitDict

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
        """Have ``changed`` called with the key of each object that there is, and then of each that
        comes, changes or goes. It notes the key, and leaves the work to a loop.

        Args:
            from_now: Not for those that there are: the caller goes through them at its own pace.
        """
        for key in () if from_now else self._objects:
            changed(key)
        self._subscribers.append(changed)
        try:
            yield
        finally:
            self._subscribers.remove(changed)

    def put(self, key: str, found: T | None) -> None:
        """Take an object, None for none; nobody hears of one that is what it was."""
        if self._objects.get(key) == found:
            return
        if found is None:
            del self._objects[key]
        else:
            self._objects[key] = found
        for changed in self._subscribers:
            changed(key)
