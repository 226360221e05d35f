"""Triggers the check of the pods' links when the kernel reports a deletion."""

import asyncio
from typing import Final

from cilia.runtime.concurrency.notify import Signal, Wakeup
from cilia.runtime.netlink.requests import RTM_DELLINK
from services.agent.base.datapath.kernel import Kernel
from services.agent.base.datapath.netlink.notifications import Subject
from services.agent.core.endpoint.host_ends import DELETIONS, SUBJECTS, HostEndDrift
from services.agent.core.endpoint.store import Endpoints

DEBOUNCE_SECONDS: Final = 0.1


class LinkWatch:
    """Triggers the check of pod links. The supervisor runs ``run`` and ``watch_host_ends``.

    Attributes:
        damaged: Emitted before the host's ends are checked.
    """

    def __init__(self, kernel: Kernel, endpoints: Endpoints) -> None:
        self.host_ends = HostEndDrift(endpoints, kernel.links.run)
        self.damaged = Signal[[]]()
        self._kernel = kernel
        self._notifications = kernel.monitor(Subject.LINKS, RTM_DELLINK)
        self._gone = Wakeup()

    def close(self) -> None:
        """Close the netlink socket."""
        self._notifications.close()

    async def wait_for_change(self, seconds: float) -> None:
        """Wait for ``seconds``, or until a device or a part of its configuration is deleted."""
        await self._gone.wait(seconds)
        if self.host_ends.is_due:
            await asyncio.sleep(DEBOUNCE_SECONDS)
            self.damaged.emit()

    async def run(self) -> None:
        """Receive notifications about deleted devices until cancelled."""
        await self._notifications.watch(self._gone.set)

    async def watch_host_ends(self) -> None:
        """Receive notifications about deleted routes, neighbours and qdiscs until cancelled."""
        with self._kernel.monitor(SUBJECTS, DELETIONS, self.host_ends.ignores) as notifications:
            self._record_damage()  # for changes while no agent ran
            await notifications.watch(self._record_damage)

    def _record_damage(self) -> None:
        self.host_ends.is_due = True
        self._gone.set()
