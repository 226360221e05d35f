"""Keeps cilia_host_addresses in sync with the addresses of the host's devices.

On each netlink notification, it reads all addresses and writes the differences. The addresses are
also read periodically, in case a notification was lost.
"""

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final, Protocol

from cilia.abi.enums import HostAddressKind
from cilia.runtime.concurrency.notify import Wakeup
from services.agent.base.address import ip_text
from services.agent.base.datapath.drift.reconciled import ReconciledDrift
from services.agent.base.datapath.drift.reporter import Drift
from services.agent.base.datapath.netlink.addresses import DeviceAddress
from services.agent.base.reconcile.plan import Plan
from services.agent.base.reconcile.reconciler import Reconciler, Target
from services.agent.core.host.addresses import HostAddresses

log = logging.getLogger(__name__)

BATCH_SIZE: Final = 4096
DEBOUNCE_SECONDS: Final = 0.05
"""Delay after a read, to batch the addresses that a new device gets one by one."""


class HostAddressTable(Target[int, HostAddressKind], Protocol):
    """Kernel table of addresses, such as cilia_host_addresses."""

    def read(self) -> dict[int, HostAddressKind]:
        """Return all addresses in it."""
        ...


class HostAddressReconciler(Reconciler[int, HostAddressKind]):
    """Keeps cilia_host_addresses in sync with the devices' addresses.

    The supervisor runs ``run`` and ``follow``. Call ``notice`` on each netlink notification.

    Args:
        read: Returns the addresses of all devices, and the devices that are not published.
        in_thread: Runs a function in a worker thread.
        changed: Called after the addresses have changed.
    """

    def __init__(
        self,
        addresses: HostAddresses,
        table: HostAddressTable,
        read: Callable[[], tuple[Iterable[DeviceAddress], frozenset[int]]],
        in_thread: Callable[..., Awaitable[Any]],
        changed: Callable[[], None],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        super().__init__(
            "host address",
            Plan(addresses.desired, table.read()),
            table,
            addresses.take_changes,
            batch=BATCH_SIZE,
            wait_complete=_no_wait,
            describe=ip_text,
            clock=clock,
        )
        self._addresses = addresses
        self._read = read
        self._read_in_thread = in_thread
        self._changed = changed
        self._noticed = Wakeup()
        self._drift = ReconciledDrift(
            "host addresses", self, table.read, in_thread, describe=ip_text, state=lambda kind: kind.name.lower()
        )

    def schedule_read(self) -> None:
        """Schedule a read, because an address may have been added or removed."""
        self._noticed.set()

    async def watch_addresses(self) -> None:
        """Read the addresses after each notification, retrying on errors, until cancelled."""
        while True:
            await self._noticed.wait()
            try:
                await self.read()
            except OSError as error:
                log.warning("failed to read the host's addresses, will retry: %s", error)
                self.schedule_read()
            await asyncio.sleep(DEBOUNCE_SECONDS)

    async def read(self) -> None:
        """Read the addresses, and write what differs."""
        found, unpublished = await self._read_in_thread(self._read)
        before = self._addresses.own, self._addresses.published
        self._addresses.replace(found, unpublished)
        self.take_changes()
        if not self.plan.is_complete:
            for _ in self.plan.complete():
                await asyncio.sleep(0)
        await self.write_all()
        if before != (self._addresses.own, self._addresses.published):
            self._changed()

    async def check_drift(self) -> list[Drift]:
        """Read the devices' addresses again, and check the map for drift."""
        await self.read()
        return await self._drift.check_drift()


async def _no_wait() -> None:
    return
