"""Base class of the agent's subsystems, and the groups in which they are opened.

A subsystem is a main object of the core or of a feature. Its constructor takes the subsystems that
it needs and subscribes to their signals. The supervisor runs the subsystems' loops, and the API
serves their calls, statuses and metrics.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import AsyncExitStack, ExitStack, closing
from functools import partial
from typing import ClassVar, Protocol, TypeVar

from cilia.bus.rpc.calls import Calls
from cilia.bus.rpc.settings import LiveGroup
from cilia.contracts.agent import LoopStatus
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.process.lifecycle import Loop
from services.agent.base.config import Config

R = TypeVar("R", bound="Closable")
S = TypeVar("S", bound="Subsystem")
MapEntryCounters = Mapping[str, Callable[[], int]]
"""Map name -> its number of entries, where a subsystem knows that without counting."""


class Closable(Protocol):
    """A map, a socket, or an object that holds some."""

    def close(self) -> None: ...


class Subsystem:
    """Base class of the subsystems. Each method defaults to contributing nothing."""

    has_independent_loops: ClassVar[bool] = False
    """The loops only report or respond, so each one restarts alone, with the same subsystem."""
    _owned: tuple[Closable, ...] = ()

    def loops(self) -> Mapping[str, Loop]:
        """Return the loops to supervise, by name."""
        return {}

    def loop_start_events(self) -> Mapping[str, asyncio.Event]:
        """Return the loops of other subsystems that must not start before an event, by name."""
        return {}

    def calls(self) -> Calls:
        """Return the calls that it adds to the agent's API."""
        return {}

    def statuses(self) -> Iterable[LoopStatus]:
        """Return the desired, pending and failed counts of each reconciler."""
        return ()

    def status_fields(self) -> Mapping[str, object]:
        """Return its own fields of ``AgentStatus``. For a new problem, prefer :meth:`warnings`."""
        return {}

    def errors(self) -> Iterable[str]:
        """Return the reasons why the subsystem is degraded; empty strings are ignored."""
        return ()

    def why_unproven(self) -> str:
        """Return why a rolling update must not continue past this new agent, or an empty string."""
        return ""

    def warnings(self) -> Iterable[str]:
        """Return problems that do not make the agent unready; empty texts are ignored."""
        return ()

    def register_metrics(self, metrics: Metrics) -> None:
        """Register the subsystem's metrics."""

    def map_entries(self) -> MapEntryCounters:
        """Return how full its maps are."""
        return {}

    def live_settings(self) -> Iterable[LiveGroup[Config]]:
        """Return the settings that can be changed at run time."""
        return ()

    def replaced_settings(self) -> Mapping[str, str]:
        """Return the usual value of each setting that it overrides on this node."""
        return {}

    def own(self, resource: R) -> R:
        """Return a resource, and close it together with the subsystem."""
        self._owned += (resource,)
        return resource

    def close(self) -> None:
        """Close the owned resources, newest first. The kernel's state remains."""
        for resource in reversed(self._owned):
            resource.close()


class Group:
    """The subsystems of one feature, or of the core.

    Args:
        stack: Closes the subsystems, newest first.

    Attributes:
        subsystems: Their loops start in this order, and the status lists them in this order.
    """

    def __init__(self, stack: ExitStack | AsyncExitStack) -> None:
        self.subsystems: list[Subsystem] = []
        self._stack = stack

    def add(self, subsystem: S) -> S:
        """Add a subsystem, and return it."""
        self.subsystems.append(self._stack.enter_context(closing(subsystem)))
        return subsystem


def merge_loops(subsystems: Iterable[Subsystem]) -> dict[str, Loop]:
    """Return the loops of all subsystems by their names.

    Raises:
        ValueError: Two loops have the same name, so one would never run.
    """
    joined: dict[str, Loop] = {}
    delays: dict[str, asyncio.Event] = {}
    for subsystem in subsystems:
        delays |= subsystem.loop_start_events()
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
