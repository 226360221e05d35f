"""An in-memory conntrack table in which tests simulate traffic."""

from collections.abc import Iterator

from cilia.abi.structs import Ct4Key, CtEntry
from cilia.kernel.datapath.clock import TICKS_PER_SECOND, TICKS_WRAP
from cilia.kernel.datapath.errors import MapError
from tests.unit.agent.core.conntrack.test_gc import flow

SILENT = flow(6)[1].side[0]._replace(packets=0, bytes_=0)


def ticks(seconds: float) -> int:
    """Return a time of a coarse clock that wraps between 2 and 3 s."""
    return round((seconds - 2.71) * TICKS_PER_SECOND) % TICKS_WRAP


class Table:
    """Connections by their client's port; the client is end 1."""

    def __init__(self) -> None:
        self.entries: dict[int, CtEntry] = {}
        self.breaks_at = 0
        self.scans = 0

    def send(self, port: int, size: int, at: float, state: int = 0) -> None:
        entry = self.entries.get(port) or flow(6)[1]._replace(started=ticks(at), initiator=1, side=(SILENT, SILENT))
        server, client = entry.side
        client = client._replace(packets=client.packets + 1, bytes_=client.bytes_ + size)
        self.entries[port] = entry._replace(last_seen=ticks(at), state=state, side=(server, client))

    def batches(self) -> Iterator[tuple[bytes, bytes]]:
        self.scans += 1
        for port, entry in [*self.entries.items()]:
            if port == self.breaks_at:
                self.breaks_at = 0
                raise MapError("cilia_ct4", "read", 4)
            yield Ct4Key((0x0A000001, 0x0A000002), (80, port), 6).pack(), entry.pack()
        yield b"", b""
