"""Chooses a masquerading port range outside the host's current ephemeral port range.

The BPF programs read it from cilia_nat_ports.
"""

from pathlib import Path
from typing import Final

from cilia.abi import maps
from cilia.abi.structs import NatPorts
from cilia.contracts.services import NODE_PORTS
from cilia.kernel.datapath.objects import LoadedObject

FIRST_PORT, LAST_SERVICE_PORT, LAST_PORT = 1024, NODE_PORTS.start - 1, 65_535
LOCAL_PORTS: Final = Path("/proc/sys/net/ipv4/ip_local_port_range")


def ephemeral_ports() -> tuple[int, int]:
    """Return the first and last port of the host's ephemeral port range."""
    first, last = LOCAL_PORTS.read_text().split()
    return int(first), int(last)


def masquerade_ports(first_local: int, last_local: int) -> tuple[int, int]:
    """Return the masquerading port range: the larger of those below and above the ephemeral range.

    Privileged ports and NodePorts are excluded. If no ports remain, the ranges overlap. That is
    safe because masquerading never takes a port that a host socket uses.
    """
    below = FIRST_PORT, min(first_local - 1, LAST_SERVICE_PORT)
    above = max(last_local + 1, NODE_PORTS.stop), LAST_PORT
    first, last = max(below, above, key=lambda ports: ports[1] - ports[0])
    return (first, last) if first <= last else (FIRST_PORT, LAST_SERVICE_PORT)


class NatPortsMap:
    """The port range in the map cilia_nat_ports, which is pinned and outlives the agent."""

    def __init__(self, objects: LoadedObject) -> None:
        self._memory = objects.array(maps.NAT_PORTS)

    def close(self) -> None:
        """Unmap the port range."""
        self._memory.close()

    def set_range(self, first: int, last: int) -> bool:
        """Set the port range for new NAT mappings, and return True if it changed.

        Existing mappings keep their ports, so the map also stores the bounds of all earlier ranges.
        """
        present = NatPorts.unpack(self._memory.load_u64(0).to_bytes(8, "little"))
        wanted = NatPorts(first, last, min(present.lowest or first, first), max(present.highest, last))
        if wanted != present:
            self._memory.store_u64(0, int.from_bytes(wanted.pack(), "little"))
        return wanted != present
