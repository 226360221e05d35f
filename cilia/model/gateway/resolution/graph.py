"""Records what each computation reads and writes, and repeats only those whose inputs changed.

A *task* is a stage's function for one key. It may read only what earlier stages write, so one pass
reaches the same result as a computation from scratch.
"""

from collections.abc import Callable, Collection, Hashable, Iterator, Sequence
from typing import Any, Generic, TypeVar

V = TypeVar("V", bound=Hashable)
K = TypeVar("K", bound=Hashable)
Task = tuple[int, str]
Reads = set[tuple["Source[Any]", Hashable]]
Writes = set[tuple["Index[Any, Any]", Hashable, Hashable]]


class Graph:
    """The tasks, and what they read and wrote in their last run."""

    def __init__(self) -> None:
        self.reads: Reads = set()
        self.writes: Writes = set()
        self._pending: dict[int, set[str]] = {}
        self._last: dict[Task, tuple[Reads, Writes]] = {}

    def schedule(self, stage: int, key: str) -> None:
        """Include a task in the next pass."""
        self._pending.setdefault(stage, set()).add(key)

    def run(self, stages: Sequence[Callable[[str], None]]) -> Iterator[None]:
        """Run the scheduled tasks, and those that depend on their results. Yield after each."""
        for stage, function in enumerate(stages):
            for key in self._pending.get(stage, ()):
                self.reads, self.writes = set(), set()
                function(key)
                self._record((stage, key))
                yield
            self._pending.pop(stage, None)

    def _record(self, task: Task) -> None:
        reads, writes = self._last.pop(task, (set(), set()))
        for source, key in self.reads - reads:
            source.readers.setdefault(key, set()).add(task)
        for source, key in reads - self.reads:
            source.release(key, task)
        for index, key, value in self.writes - writes:
            index.count(key, value, 1)
        for index, key, value in writes - self.writes:
            index.count(key, value, -1)
        if self.reads or self.writes:
            self._last[task] = self.reads, self.writes


class Source(Generic[K]):
    """Something that tasks read by key."""

    def __init__(self, graph: Graph) -> None:
        self._graph = graph
        self.readers: dict[K, set[Task]] = {}

    def release(self, key: K, task: Task) -> None:
        """Forget that a task read a key."""
        self.readers[key].remove(task)
        if not self.readers[key]:
            del self.readers[key]

    def _notify(self, key: K) -> None:
        for task in self.readers.get(key, ()):
            self._graph.schedule(*task)


class Input(Source[str], Generic[V]):
    """Values from outside. With ``find``, they are fetched on demand and kept while in use."""

    def __init__(self, graph: Graph, find: Callable[[str], V | None] | None = None) -> None:
        super().__init__(graph)
        self.values: dict[str, V] = {}
        self._find = find

    def get(self, key: str) -> V | None:
        """Return a value, and repeat the running task when it changes."""
        self._graph.reads.add((self, key))
        if self._find and key not in self.readers and (found := self._find(key)) is not None:
            self.values[key] = found
        return self.values.get(key)

    def set(self, key: str, value: V | None) -> None:
        """Change or remove a value."""
        if self.values.get(key) == value or (self._find and key not in self.readers):
            return
        if value is None:
            del self.values[key]
        else:
            self.values[key] = value
        self._notify(key)

    def release(self, key: str, task: Task) -> None:
        """Also drop a fetched value that is no longer in use, because nobody updates it."""
        super().release(key, task)
        if self._find and key not in self.readers:
            self.values.pop(key, None)


class Index(Source[K], Generic[K, V]):
    """A set of values for each key. A value stays while some task's last run has added it."""

    def __init__(self, graph: Graph, on_change: Callable[[K], None] = lambda _: None) -> None:
        super().__init__(graph)
        self.values: dict[K, dict[V, int]] = {}
        self._on_change = on_change

    def add(self, key: K, value: V) -> None:
        """Add a value on behalf of the running task."""
        self._graph.writes.add((self, key, value))

    def get(self, key: K) -> Collection[V]:
        """Return a key's values in no order, and repeat the running task when they change."""
        self._graph.reads.add((self, key))
        return self.values.get(key, ())

    def one(self, key: K) -> V | None:
        """Return the value of a key that has at most one."""
        return next(iter(self.get(key)), None)

    def count(self, key: K, value: V, change: int) -> None:
        """Change the number of tasks that have added a value."""
        counts = self.values.setdefault(key, {})
        before = counts.pop(value, 0)
        if before + change:
            counts[value] = before + change
        elif not counts:
            del self.values[key]
        if not (before and before + change):
            self._notify(key)
            self._on_change(key)


class Output(Index[K, V]):
    """A table whose rows tasks write."""

    def __init__(self, graph: Graph) -> None:
        self._changed: set[K] = set()
        super().__init__(graph, self._changed.add)
        self.rows: dict[K, V] = {}

    def drain(self) -> dict[K, V | None]:
        """Update ``rows``, and return those that have changed."""
        changes: dict[K, V | None] = {}
        for key in self._changed:
            if (row := next(iter(self.values.get(key, ())), None)) != self.rows.pop(key, None):
                changes[key] = row
            if row is not None:
                self.rows[key] = row
        self._changed.clear()
        return changes
