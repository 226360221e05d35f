"""Re-exports the simulation's in-memory fakes of the BPF maps."""

from laboratory.simulation.kernel.maps import MemoryMap as FakeMap
from laboratory.simulation.kernel.maps import MemoryObjects as FakeObjects

__all__ = ["FakeMap", "FakeObjects"]
