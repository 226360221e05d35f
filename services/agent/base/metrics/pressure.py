"""Map pressure: the fraction of each BPF map that is in use.

Subsystems report the entry counts that they know. The other maps are counted on demand.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

from cilia.abi import maps
from cilia.abi.codec import MapLayout
from cilia.abi.kinds import MapKind
from cilia.kernel.datapath.objects import LoadedObject
from cilia.runtime.diagnostics.metrics import Metrics, Series

FILLABLE_KINDS: Final = frozenset({MapKind.HASH, MapKind.LRU_HASH, MapKind.LPM_TRIE, MapKind.TABLE})
"""Map types that can fill up. An array always has all of its elements."""
OPTIONAL_MAPS: Final = (maps.EGRESS_RULES, maps.EGRESS_PATHS)
"""Maps that are reported only while their feature's subsystem counts them."""
LAYOUTS: Final[tuple[MapLayout[Any, Any], ...]] = tuple(
    layout
    for layout in vars(maps).values()
    if isinstance(layout, MapLayout) and layout.kind in FILLABLE_KINDS and layout not in OPTIONAL_MAPS
)


class MapPressure:
    """Entries and capacity of each map that can fill."""

    def __init__(self, objects: LoadedObject, entries: Mapping[str, Callable[[], int]]) -> None:
        """Read the capacities from the kernel.

        Args:
            entries: Map name -> function that returns its entry count, if a subsystem tracks it.
        """
        self._objects = objects
        self._entries = {layout.name: entries.get(layout.name, self._entry_counter(layout)) for layout in LAYOUTS}
        self._entries |= {name: read for name, read in entries.items() if name not in self._entries}
        self.capacities = {name: objects.max_entries(name) for name in self._entries}

    def register_metrics(self, metrics: Metrics) -> None:
        """Register each map's capacity and the fraction that is in use."""
        capacities = [({"map_group": name}, capacity) for name, capacity in self.capacities.items()]
        metrics.gauges("cilium_bpf_map_capacity", "maximum number of entries of a BPF map", lambda: capacities)
        metrics.gauges("cilium_bpf_map_pressure", "fraction of a BPF map in use, 0 to 1", self._pressures)

    def _pressures(self) -> Series:
        return (({"map_name": name}, read() / self.capacities[name]) for name, read in self._entries.items())

    def _entry_counter(self, layout: MapLayout[Any, Any]) -> Callable[[], int]:
        def count() -> int:
            with self._objects.map(layout) as opened:
                return sum(len(keys) // layout.key.size for keys, _ in opened.batches())

        return count
