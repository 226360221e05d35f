"""Tests netlink queries for devices against the real kernel."""

import socket
from pathlib import Path

from cilia.runtime.netlink.rtnetlink import RtNetlink
from services.agent.base.datapath.netlink.queries import ARPHRD_LOOPBACK, has_device, ifindex, read_links

LOOPBACK = 1


def test_netlink_lists_all_devices_with_names_and_mtus() -> None:
    with RtNetlink() as netlink:
        found = read_links(netlink)
    assert {index: link.name for index, link in found.items()} == dict(socket.if_nameindex())
    assert found[LOOPBACK].mtu_bytes == int(Path("/proc/sys/net/ipv6/conf/lo/mtu").read_text())


def test_netlink_finds_device_by_name() -> None:
    assert (ifindex("lo"), ifindex("nowhere")) == (LOOPBACK, 0)


def test_netlink_reports_device_type_and_existence() -> None:
    with RtNetlink() as netlink:
        loopback = read_links(netlink)[LOOPBACK]
    assert (loopback.link_type, loopback.kind, loopback.master) == (ARPHRD_LOOPBACK, "", 0)
    assert (has_device(LOOPBACK), has_device(2**30)) == (True, False)
