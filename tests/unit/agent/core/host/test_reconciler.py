"""Tests that the cilia_host_addresses map follows the node's addresses and is repaired
after drift.
"""

import errno
from collections.abc import Callable
from typing import Any

from cilia.abi.enums import HostAddressKind
from services.agent.base.address import ip_to_int
from services.agent.base.datapath.netlink.addresses import DeviceAddress
from services.agent.core.host.addresses import HostAddresses
from services.agent.core.host.reconciler import HostAddressReconciler
from tests.unit.agent.base.datapath.test_maptable import Table
from tests.unit.agent.core.host.test_addresses import on
from tests.unit.agent.loops import running, until

OWN = HostAddressKind.OWN
FIRST, SECOND, STALE = ip_to_int("192.0.2.10"), ip_to_int("192.0.2.11"), ip_to_int("192.0.2.99")


class Host:
    """A node whose addresses the tests set."""

    def __init__(self, *held: int, capacity: int = 100) -> None:
        self.present: list[DeviceAddress] = []
        self.addresses = HostAddresses()
        self.kernel = Table(cilia_host_addresses=capacity)
        self.kernel.table.write(dict.fromkeys(held, OWN))
        self.kernel.written.clear()
        self.told = 0
        self.refusals = 0
        self.reconciler = HostAddressReconciler(self.addresses, self.kernel.table, self.read, self.in_thread, self.tell)

    def read(self) -> tuple[list[DeviceAddress], frozenset[int]]:
        if self.refusals:
            self.refusals -= 1
            raise OSError(errno.EAGAIN, "what was read changed all the time")
        return list(self.present), frozenset()

    async def in_thread(self, function: Callable[..., Any]) -> Any:
        return function()

    def tell(self) -> None:
        self.told += 1

    def has(self, *addresses: str) -> None:
        self.present = [on(f"{address}/32") for address in addresses]


def held(host: Host) -> set[int]:
    return set(host.kernel.table.read())


async def test_first_sync_removes_only_stale_host_addresses() -> None:
    host = Host(FIRST, STALE)
    host.has("192.0.2.10", "192.0.2.11")
    await host.reconciler.read()
    assert held(host) == {FIRST, SECOND}
    assert sorted(host.kernel.written) == sorted((SECOND, STALE))
    assert host.told == 1


async def test_netlink_notification_writes_only_changed_host_addresses() -> None:
    host = Host()
    host.has("192.0.2.10")
    await host.reconciler.read()
    async with running(host.reconciler.run, host.reconciler.watch_addresses):
        host.kernel.written.clear()
        host.has("192.0.2.10", "192.0.2.11")
        host.reconciler.schedule_read()
        await until(lambda: held(host) == {FIRST, SECOND})
        host.has("192.0.2.11")
        host.reconciler.schedule_read()
        await until(lambda: held(host) == {SECOND})
        await until(lambda: host.told == 3)
    assert host.kernel.written == [SECOND, FIRST]


async def test_failed_netlink_address_dump_is_retried() -> None:
    host = Host()
    await host.reconciler.read()
    host.has("192.0.2.10")
    host.refusals = 2
    async with running(host.reconciler.run, host.reconciler.watch_addresses):
        host.reconciler.schedule_read()
        await until(lambda: held(host) == {FIRST})


async def test_netlink_notification_without_address_change_causes_no_map_write() -> None:
    host = Host(FIRST)
    host.has("192.0.2.10")
    await host.reconciler.read()
    await host.reconciler.read()
    assert (host.kernel.written, host.told) == ([], 1)


async def test_lost_netlink_address_notification_is_recovered_by_next_drift_check() -> None:
    host = Host()
    await host.reconciler.read()
    host.has("192.0.2.10")
    (drift,) = await host.reconciler.check_drift()
    assert (drift.differences, held(host)) == ((), {FIRST})


async def test_host_address_map_drift_is_repaired_and_reported() -> None:
    host = Host()
    host.has("192.0.2.10")
    await host.reconciler.read()
    host.kernel.table.write({FIRST: None, STALE: OWN})
    (drift,) = await host.reconciler.check_drift()
    async with running(host.reconciler.run):
        await until(lambda: held(host) == {FIRST})
    assert drift.differences == ("192.0.2.10 was missing, not own", "192.0.2.99 was own, not missing")


async def test_full_host_address_map_reports_error_until_space_is_freed() -> None:
    host = Host(capacity=1)
    host.has("192.0.2.10", "192.0.2.11")
    await host.reconciler.read()
    assert "full: 1 entries" in host.reconciler.last_error
    host.has("192.0.2.11")
    await host.reconciler.read()
    assert held(host) == {SECOND}
    assert host.reconciler.last_error == ""
