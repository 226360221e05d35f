"""Base class of the agent's subsystems.

A subsystem is a package below services.agent that manages one kind of kernel object or one
interface of the agent. ``__main__`` opens the subsystems in order. It collects their loops for the
supervisor, their statuses and errors for the API, and their gauges for the metrics.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from functools import partial

from cilia.contracts.agent import LoopStatus
from cilia.diagnostics.metrics import Metrics
from cilia.process.lifecycle import Loop
from cilia.rpc.calls import Calls
from cilia.rpc.settings import Live
from services.agent.config import Config

Entries = Mapping[str, Callable[[], int]]
"""Map name -> its number of entries, where a subsystem knows that without counting."""


class Subsystem:
    """Base class of the subsystems. Each method defaults to contributing nothing."""

    def loops(self) -> Mapping[str, Loop]:
        """Return the loops to supervise, by name."""
        return {}

    def delays(self) -> Mapping[str, asyncio.Event]:
        """Return the loops of other subsystems that must not start before an event, by name."""
        return {}

    def calls(self) -> Calls:
        """Return the calls that it adds to the agent's API."""
        return {}

    def statuses(self) -> Iterable[LoopStatus]:
        """Return the desired, pending and failed counts of each reconciler."""
        return ()

    def errors(self) -> Iterable[str]:
        """Return the reasons why the subsystem is degraded; empty strings are ignored."""
        return ()

    def warnings(self) -> Iterable[str]:
        """Return problems that do not make the agent unready; empty texts are ignored."""
        return ()

    def measure(self, metrics: Metrics) -> None:
        """Register the subsystem's metrics."""

    def map_entries(self) -> Entries:
        """Return how full its maps are."""
        return {}

    def live(self) -> Iterable[Live[Config]]:
        """Return the settings that can be changed at run time."""
        return ()

    def close(self) -> None:
        """Close maps and sockets. The kernel's state remains."""


def join_loops(subsystems: Iterable[Subsystem]) -> dict[str, Loop]:
    """Return the loops of all subsystems by their names.

    Raises:
        ValueError: Two loops have the same name, so one would never run.
    """
    joined: dict[str, Loop] = {}
    delays: dict[str, asyncio.Event] = {}
    for subsystem in subsystems:
        delays |= subsystem.delays()
        loops = subsystem.loops()
        if same := joined.keys() & loops.keys():
            raise ValueError(
                f"{type(subsystem).__name__} reuses the loop names of another subsystem: {', '.join(sorted(same))}"
            )
        joined |= loops
    return joined | {name: partial(_run_after, event, joined[name]) for name, event in delays.items()}


async def _run_after(event: asyncio.Event, loop: Loop) -> None:
    await event.wait()
    await loop()
