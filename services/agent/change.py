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
    """The map cilia_change, for one of its writers."""

    def __init__(self, objects: LoadedObject) -> None:
        self._memory = objects.array(maps.CHANGE)

    def close(self) -> None:
        """Give the memory back."""
        self._memory.close()

    def note(self) -> None:
        """Have nothing believed that was found to hold before a change, which was made."""
        self._memory.add_u32(0, ChangePart.DONE)

    @contextmanager
    def under_way(self) -> Iterator[None]:
        """Make a change within the block: each of its stores takes effect at once, and nothing that
        was found to hold before is believed after it.
        """
        self._memory.add_u32(0)
        try:
            yield
        finally:
            self._memory.add_u32(0, ChangePart.DONE - 1)


def settle_changes(objects: LoadedObject) -> None:
    """End the changes that a former agent left under way, before there is a writer."""
    with objects.array(maps.CHANGE) as memory:
        word = memory.load_u32(0) & ~ChangePart.UNDER_WAY
        memory.store_u32(0, (word + ChangePart.DONE) % (1 << 32))
