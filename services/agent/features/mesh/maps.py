"""Writes the BPF map cilia_numbering, which tells the BPF programs how to extract the cluster ID
from a numeric identity.
"""

from collections.abc import Callable
from typing import Final

from cilia.abi import maps
from cilia.abi.structs import Numbering
from cilia.kernel.datapath.objects import LoadedObject
from services.agent.base.datapath.drift.reporter import Drift

NO_MESH: Final = Numbering(0, 0)


class NumberingMap:
    """The single value of cilia_numbering. The map is pinned, and outlives the agent.

    Args:
        renew_all: Forces the re-evaluation of all flows.

    Attributes:
        written: The current numbering. Initially it is the previous agent's.
    """

    def __init__(self, objects: LoadedObject, renew_all: Callable[[], None]) -> None:
        self._memory = objects.array(maps.NUMBERING)
        self._renew_all = renew_all
        self.written = self._read()

    def close(self) -> None:
        """Close the map."""
        self._memory.close()

    def write(self, numbering: Numbering) -> None:
        """Program a numbering, and apply it to existing flows too."""
        self.written = numbering
        if numbering != self._read():
            self._memory.store_u32(0, int.from_bytes(numbering.pack(), "little"))
            self._renew_all()

    async def check_drift(self) -> list[Drift]:
        """Repair the value if another program has changed it, and return the drift."""
        found = self._read()
        self.write(self.written)
        return [] if found == self.written else [Drift("numbering", (f"the value was {found}, not {self.written}",))]

    def _read(self) -> Numbering:
        return Numbering.unpack(self._memory.load_u32(0).to_bytes(4, "little"))
