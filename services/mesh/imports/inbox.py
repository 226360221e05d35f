"""Bounded queue of a remote cluster's updates that are waiting to be written to the local etcd."""

from collections import deque

from cilia.concurrency.notify import Wakeup
from services.mesh.imports.proof import Overflow, Step


class Inbox:
    """Steps in their order; bounded."""

    def __init__(self, most_bytes: int) -> None:
        self._most_bytes = most_bytes
        self._steps: deque[Step] = deque()
        self._held_bytes = 0
        self.wakeup = Wakeup()

    def __bool__(self) -> bool:
        return bool(self._steps)

    def put(self, step: Step) -> None:
        """Add a step; a whole one replaces all before it.

        Raises:
            Overflow: Too much waits; the step is lost, so the next must be a whole one.
        """
        if step.is_whole:
            self.clear()
        if self._held_bytes + step.held_bytes > self._most_bytes:
            raise Overflow(self._most_bytes)
        self._steps.append(step)
        self._held_bytes += step.held_bytes
        self.wakeup.set()

    def clear(self) -> None:
        """Drop all that waits."""
        self._steps.clear()
        self._held_bytes = 0

    def take(self, most_rows: int, most_bytes: int) -> Step:
        """Return as many steps as fit into one transaction, as one; none is ever divided."""
        taken = Step()
        while self._steps and not taken.is_whole:
            step = self._steps[0]
            fits = len(taken.rows) + len(step.rows) <= most_rows and taken.held_bytes + step.held_bytes <= most_bytes
            if taken.rows and not fits:
                break
            self._held_bytes -= self._steps.popleft().held_bytes
            if not taken.rows:
                taken = step
            else:
                for key, value in step.rows.items():
                    taken.add(key, value)
        return taken
