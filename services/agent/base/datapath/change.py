"""Invalidates the data plane's cached verdicts when the agent changes a BPF map.

A cached verdict is valid only while the counter in the map cilia_change keeps its value. Each
writer adds to the counter atomically before and after its change, so several threads may write at
the same time. The BPF programs mark no verdict as valid while a change is in progress.
"""

from contextlib import AbstractContextManager

from cilia.abi import maps
from cilia.abi.enums import ChangePart
from cilia.kernel.datapath.objects import LoadedObject


class ChangeCounter:
    """One writer's handle on the change counter in cilia_change."""

    def __init__(self, objects: LoadedObject) -> None:
        self._memory = objects.array(maps.CHANGE)

    def close(self) -> None:
        """Unmap the counter."""
        self._memory.close()

    def invalidate(self) -> None:
        """Invalidate all cached results. Call this after a change."""
        self._memory.add_u32(0, ChangePart.DONE)

    def under_way(self) -> AbstractContextManager[None]:
        """Mark a change as in progress for the duration of the block.

        Each write in the block takes effect immediately, and all earlier cached results become
        invalid.
        """
        return self

    def __enter__(self) -> None:
        self._memory.add_u32(0)

    def __exit__(self, *_: object) -> None:
        self._memory.add_u32(0, ChangePart.DONE - 1)


def clear_in_progress_marks(objects: LoadedObject) -> None:
    """Clear the in-progress marks that a previous agent left. Call this before any writer
    starts.
    """
    with objects.array(maps.CHANGE) as memory:
        word = memory.load_u32(0) & ~ChangePart.UNDER_WAY
        memory.store_u32(0, (word + ChangePart.DONE) % (1 << 32))
