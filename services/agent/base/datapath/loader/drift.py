"""Detects missing BPF program attachments, and third-party filters that run before Cilia's. A
change of a tc filter, a qdisc or a pin triggers the check.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, Final, Protocol

from cilia.runtime.concurrency.notify import Wakeup
from cilia.runtime.files.directory_watch import DirectoryWatch
from services.agent.base.datapath.drift.reporter import Drift
from services.agent.base.datapath.loader.attachments import SOCKET_LINKS, XDP_LINKS
from services.agent.base.datapath.netlink.notifications import Monitor, Subject

DEBOUNCE_SECONDS: Final = 1.0
"""Delay of the check, so that a series of changes causes only one."""
RTM_DELQDISC, RTM_NEWTFILTER, RTM_DELTFILTER = 37, 44, 45


class AttachedPrograms(Protocol):
    """Attached programs, such as :class:`~.programs.Programs`."""

    def repair(self, pods: Mapping[int, str], /) -> list[str]:
        """Check and repair every attachment, and describe the differences."""
        ...


class ProgramDrift:
    """Checks the programs' attachments for drift, and repairs them.

    Args:
        pods: Returns the devices of pods: index -> name.
        in_thread: Runs a function in the worker thread for links, because it blocks on RTNL.
    """

    def __init__(
        self, placed: AttachedPrograms, pods: Callable[[], Mapping[int, str]], in_thread: Callable[..., Awaitable[Any]]
    ) -> None:
        self._placed = placed
        self._pods = pods
        self._in_thread = in_thread

    async def check_drift(self) -> list[Drift]:
        """Check and repair the attachments once, and return the differences."""
        return [Drift("programs", tuple(await self._in_thread(self._placed.repair, self._pods())))]


class ProgramWatch:
    """Decides when to check the programs. The supervisor runs both ``watch`` methods."""

    def __init__(self, pins: Path) -> None:
        self._pins = pins
        self._changed = Wakeup()

    async def wait_for_change(self, seconds: float) -> None:
        """Wait for ``seconds``, or until shortly after a change."""
        if await self._changed.wait(seconds):
            await asyncio.sleep(min(seconds, DEBOUNCE_SECONDS))

    async def watch_filters(self) -> None:
        """Note changes of filters, and deleted qdiscs, until cancelled."""
        kinds = RTM_DELQDISC, RTM_NEWTFILTER, RTM_DELTFILTER
        with Monitor(Subject.TC, kinds) as notifications:
            await notifications.watch(self._changed.set)

    async def watch_pins(self) -> None:
        """Note changes of the pins, until cancelled."""
        with DirectoryWatch(self._pins, SOCKET_LINKS, XDP_LINKS) as watch:
            while True:
                await watch.wait()
                self._changed.set()
