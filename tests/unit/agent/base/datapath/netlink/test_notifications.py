"""Tests that netlink notifications arrive, and keep arriving after a buffer overflow."""

import asyncio
import socket

import uvloop

from cilia.runtime.netlink.requests import RTM_DELLINK
from laboratory.datapath.namespace import Namespace
from services.agent.base.datapath.netlink.notifications import Monitor, Subject
from tests.unit.agent.base.datapath.netlink.iproute import ip
from tests.unit.agent.loops import running


async def test_every_kind_of_address_change_triggers_netlink_notification(namespace: Namespace) -> None:
    noticed = asyncio.Event()
    with Monitor(Subject.ADDRESSES) as notices:
        async with running(lambda: notices.watch(noticed.set)):
            for command in (
                "addr add 192.0.2.10/24 dev d0",
                "addr del 192.0.2.10/24 dev d0",
                "addr add 2001:db8::7/64 dev d0 nodad",
                "addr del 2001:db8::7/64 dev d0",
                "link add d1 type veth peer name p1",
                "addr add 192.0.2.12/24 dev d1",
                "link del d1",
            ):
                ip(command)
                if command != "link add d1 type veth peer name p1":
                    async with asyncio.timeout(30):
                        await noticed.wait()
                noticed.clear()


def test_netlink_notifications_continue_after_buffer_overflow(namespace: Namespace) -> None:
    uvloop.run(notice_after_overflow())


async def notice_after_overflow() -> None:
    noticed = asyncio.Event()
    with Monitor(Subject.ADDRESSES) as notices:
        notices._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1)
        ip(*(f"addr add 10.0.{each}.1/32 dev d0" for each in range(200)))
        async with running(lambda: notices.watch(noticed.set)):
            async with asyncio.timeout(30):
                await noticed.wait()
            noticed.clear()
            await asyncio.sleep(0)
            ip("addr add 192.0.2.10/24 dev d0")
            async with asyncio.timeout(30):
                await noticed.wait()


async def test_netlink_link_watcher_reports_only_device_deletions(namespace: Namespace) -> None:
    noticed = asyncio.Event()
    with Monitor(Subject.LINKS, RTM_DELLINK) as notices:
        async with running(lambda: notices.watch(noticed.set)):
            ip("link add d1 type veth peer name p1", "link set d1 up", "link set d0 mtu 1400")
            await asyncio.sleep(0.05)
            assert not noticed.is_set()
            ip("link del d1")
            async with asyncio.timeout(30):
                await noticed.wait()
