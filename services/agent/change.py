"""The change counter cilia_change, which invalidates cached verdicts in the data plane.

A cached result is valid while the counter keeps its value. The BPF programs mark no result as valid
while a change is in progress. Writers may overlap, in any thread, because each one adds to the
counter atomically when it starts and when it finishes.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from cilia.abi import maps
from cilia.abi.enums import ChangePart
from cilia.datapath.objects import LoadedObject


class ChangeWord:
    """One writer's handle on the change counter in cilia_change."""

    def __init__(self, objects: LoadedObject) -> None:
        self._memory = objects.array(maps.CHANGE)

    def close(self) -> None:
        """Unmap the counter."""
        self._memory.close()

    def note(self) -> None:
        """Invalidate all cached results. Call this after a change."""
        self._memory.add_u32(0, ChangePart.DONE)

    @contextmanager
    def under_way(self) -> Iterator[None]:
        """Mark a change as in progress for the duration of the block.

        Each write in the block takes effect immediately, and all earlier cached results become
        invalid.
        """
        self._memory.add_u32(0)
        try:
            yield
        finally:
            self._memory.add_u32(0, ChangePart.DONE - 1)


def settle_changes(objects: LoadedObject) -> None:
    """Clear the in-progress marks that a previous agent left. Call this before any writer
    starts.
    """
    with objects.array(maps.CHANGE) as memory:
        word = memory.load_u32(0) & ~ChangePart.UNDER_WAY
        memory.store_u32(0, (word + ChangePart.DONE) % (1 << 32))
