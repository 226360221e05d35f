"""Reports drift, which is a change that another process made to Cilia's kernel state.

Reports go to the log, the metrics, the agent's status and NATS.
"""

import asyncio
import logging
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import islice
from typing import Final, NamedTuple

import msgspec

from cilia.bus import Bus
from cilia.contracts.drift import ForeignChange
from cilia.contracts.ids import NodeName
from cilia.runtime.concurrency.notify import Signal
from cilia.runtime.diagnostics.metrics import counter
from cilia.runtime.diagnostics.recent import LastEvent
from cilia.runtime.errors import Unavailable

log = logging.getLogger(__name__)

MAX_REPORTED: Final = 20
QUEUE_SIZE: Final = 64


class Drift(NamedTuple):
    """Descriptions of the differences that a check found in one part of the kernel's state."""

    part: str
    differences: tuple[str, ...]
    untold: int = 0
    """Number of differences beyond those described."""

    @property
    def total(self) -> int:
        """Number of all differences."""
        return len(self.differences) + self.untold


def summarise_drift(part: str, differences: Iterable[str], total: int) -> Drift:
    """Build a report of ``total`` differences, formatting only the first MAX_REPORTED."""
    reported = tuple(islice(differences, MAX_REPORTED))
    return Drift(part, reported, total - len(reported))


@dataclass(slots=True)
class DriftCounters:
    """Counters of the drift loops."""

    looks: int = counter("checks for external changes to Cilia's kernel state")
    foreign: int = counter("external changes to kernel state that the agent repaired")


class DriftReporter:
    """Reports external changes in the log, the counters, the status (``last``) and on the bus.

    The supervisor runs ``run``.
    """

    def __init__(self, bus: Bus, node: NodeName, unix_ns: Callable[[], int] = time.time_ns) -> None:
        self._bus = bus
        self._node = node
        self._unix_ns = unix_ns
        self._unpublished: asyncio.Queue[ForeignChange] = asyncio.Queue(QUEUE_SIZE)
        self.last = ""
        """Description of the latest difference; empty if there was none."""
        self.last_repair = LastEvent()
        self.counters = DriftCounters()
        self.repaired = Signal[Drift]()

    def report(self, drift: Drift) -> None:
        """Report differences that were repaired; nothing if there are none."""
        part, found, _ = drift
        if not found:
            return
        self.counters.foreign += drift.total
        self.last_repair.record()
        self.last = f"{part}: {found[0]}"
        log.error("repaired an external change to the %s: %s", part, "; ".join(found[:MAX_REPORTED]))
        self.repaired.emit(drift)
        if not self._unpublished.full():
            change = ForeignChange(self._node, self._unix_ns(), part, found[:MAX_REPORTED], drift.total)
            self._unpublished.put_nowait(change)

    async def run(self) -> None:
        """Publish reports on the bus until cancelled. A report that cannot be published is
        dropped.
        """
        while True:
            change = await self._unpublished.get()
            try:
                await self._bus.publish(self._bus.subjects.drift(self._node), msgspec.json.encode(change))
            except Unavailable as error:
                log.debug("failed to publish a report of external changes to kernel state: %s", error)
