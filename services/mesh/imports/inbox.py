"""Bounded queue of a remote cluster's updates that are waiting to be written to the local etcd."""

from collections import deque

from cilia.runtime.concurrency.notify import Wakeup
from services.mesh.imports.sync_buffer import ExportTooLarge, Step


class Inbox:
    """A FIFO queue of updates, limited by their estimated memory."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._steps: deque[Step] = deque()
        self._held_bytes = 0
        self.wakeup = Wakeup()

    def __bool__(self) -> bool:
        return bool(self._steps)

    def put(self, step: Step) -> None:
        """Queue an update. A full snapshot replaces all earlier updates.

        Raises:
            Overflow: The queue is full. The update is lost, so the next must be a full snapshot.
        """
        if step.is_whole:
            self.clear()
        if self._held_bytes + step.held_bytes > self._max_bytes:
            raise ExportTooLarge(self._max_bytes)
        self._steps.append(step)
        self._held_bytes += step.held_bytes
        self.wakeup.set()

    def clear(self) -> None:
        """Discard all queued updates."""
        self._steps.clear()
        self._held_bytes = 0

    def take(self, max_rows: int, max_bytes: int) -> Step:
        """Dequeue and merge as many updates as fit into one transaction. An update is never
        split.
        """
        taken = Step()
        while self._steps and not taken.is_whole:
            step = self._steps[0]
            fits = len(taken.rows) + len(step.rows) <= max_rows and taken.held_bytes + step.held_bytes <= max_bytes
            if taken.rows and not fits:
                break
            self._held_bytes -= self._steps.popleft().held_bytes
            if not taken.rows:
                taken = step
            else:
                for key, value in step.rows.items():
                    taken.add(key, value)
        return taken
