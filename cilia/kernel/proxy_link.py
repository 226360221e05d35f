"""The veth pair between the node and the network namespace of a transparent proxy.

::

    proxy's namespace                          node's namespace
    eth0  no address, default via gateway ---  on the pods' ingress block
          all that arrives is delivered locally

Only netlink is used, because /proc/sys is read-only in a container.
"""

import errno
import os
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, Protocol

from cilia.abi import defaults
from cilia.runtime.net.netns import inside, open_netns
from cilia.runtime.net.readiness import readable
from cilia.runtime.netlink import requests
from cilia.runtime.netlink.rtnetlink import Request, RtNetlink
from cilia.runtime.netlink.tc import bind_ingress_to_block

FAMILIES: Final = {4: socket.AF_INET, 6: socket.AF_INET6}
INNER_DEVICE: Final = "eth0"
_GATEWAYS: Final = {4: "169.254.0.{}", 6: "fe80::{}"}
"""Next hops that only select a destination MAC address. They appear in no packet."""
_LOCAL_TABLE: Final = 53
_HOST_GROUPS: Final = 0x1 | 0x8
"""rtnetlink's multicast groups for links and tc."""
_INNER_GROUPS: Final = 0x1 | 0x4 | 0x40 | 0x400 | 0x80 | 0x40000 | 0x800000
"""The groups for links, neighbours, routes, rules and the IPv4 sysctls of devices."""


class LinkSettings(Protocol):
    """The settings that a proxy's link shares with the pods' links."""

    @property
    def versions(self) -> Sequence[int]:
        """IP versions."""

    @property
    def ingress_block(self) -> int:
        """The shared tc block of the host ends."""

    @property
    def mtu_bytes(self) -> int:
        """The MTU of both ends."""


class ProxyVeth:
    """The link between the node and the network namespace at ``netns``.

    Args:
        device: Name of the host end.
        mac: MAC address of the proxy's end.
        marks: Socket mark, below 200 -> destination MAC address of that socket's frames.
    """

    def __init__(self, netns: str, *, device: str, mac: bytes, marks: Mapping[int, bytes] | None = None) -> None:
        self._netns = netns
        self._device = device
        self._mac = mac
        self._gateway_macs = {0: defaults.GATEWAY_MAC, **(marks or {})}
        self._block: int | None = None
        self._notifications: list[socket.socket] = []

    def take_changes(self) -> bool:
        """Return True if the link may have changed since the previous call. Raises OSError."""
        has_changed = not self._notifications
        if has_changed:
            with inside(self._netns):
                inner = _subscribe(_INNER_GROUPS)
            self._notifications = [inner, _subscribe(_HOST_GROUPS)]
        for each in self._notifications:
            while readable([each]):
                has_changed = True
                with suppress(OSError):  # ENOBUFS: notifications were lost
                    each.recv(1)
        return has_changed

    def close(self) -> None:
        """Close the sockets of :meth:`take_changes`."""
        while self._notifications:
            self._notifications.pop().close()

    def ensure(self, settings: LinkSettings) -> int:
        """Create or adopt the link, undo changes to it, and return the host end's index.

        Raises:
            OSError: The kernel refused a step.
        """
        with inside(self._netns):
            inner = _device_index(INNER_DEVICE)
        is_new = not (inner and _device_index(self._device) and self._block in (None, settings.ingress_block))
        if is_new:
            self._create(settings)
        host, self._block = _device_index(self._device), settings.ingress_block
        self._send_requests([bind_ingress_to_block(host, self._block), requests.set_mtu(host, settings.mtu_bytes)])
        self._send_requests([requests.set_up(host)])
        with inside(self._netns):
            self._send_requests(self._inner_requests(_device_index(INNER_DEVICE), settings))
        if is_new:
            self._send_requests([requests.sync_link_state(host)])
        return host

    def enable_resets(self) -> None:
        """Let the namespace reset IPv4 connections that have no socket. Call after :meth:`ensure`.

        The kernel sends such a reset only from an address in the table ``local``. That table must
        then not route packets, and must not contain the gateways.
        """
        gateways = [_GATEWAYS[4].format(1 + mark) for mark in self._gateway_macs]
        with inside(self._netns):
            self._send_requests([requests.delete_local_rule()], harmless=errno.ENOENT)
            self._send_requests(requests.route_all_locally(gateways))

    def delete(self) -> None:
        """Delete the link, if it exists."""
        with inside(self._netns):
            self._send_requests([requests.delete_link(INNER_DEVICE)], harmless=errno.ENODEV)

    def _create(self, settings: LinkSettings) -> None:
        self.delete()
        # An old link may exist: sockets that are still closing keep the namespace of a killed
        # process alive.
        self._send_requests([requests.delete_link(self._device)], harmless=errno.ENODEV)
        with open_netns(self._netns) as netns:
            pair = requests.new_veth(
                self._device,
                defaults.GATEWAY_MAC.hex(":"),
                peer=INNER_DEVICE,
                peer_mac=self._mac.hex(":"),
                peer_netns=netns,
                mtu_bytes=settings.mtu_bytes,
            )
            self._send_requests([pair])
        self._send_requests([requests.disable_link_local(_device_index(self._device))], harmless=errno.EAFNOSUPPORT)
        with inside(self._netns):
            self._send_requests([requests.disable_link_local(_device_index(INNER_DEVICE))], harmless=errno.EAFNOSUPPORT)

    def _inner_requests(self, ifindex: int, settings: LinkSettings) -> list[Request]:
        steps = [requests.disable_arp(ifindex), requests.set_mtu(ifindex, settings.mtu_bytes)]
        steps += [requests.set_up(requests.LOOPBACK), requests.set_up(ifindex)]
        for version in settings.versions:
            for mark, mac in self._gateway_macs.items():
                gateway = _GATEWAYS[version].format(1 + mark)
                table = _LOCAL_TABLE + mark if mark else requests.RT_TABLE_MAIN
                steps.append(requests.set_neighbour(ifindex, gateway, mac.hex(":")))
                steps.append(requests.add_default_route(ifindex, gateway, table))
                if mark:
                    steps.append(requests.route_by_mark(FAMILIES[version], mark, table))
            steps += requests.deliver_locally(FAMILIES[version], INNER_DEVICE, _LOCAL_TABLE)
        return steps

    def _send_requests(self, steps: Sequence[Request], harmless: int = errno.EEXIST) -> None:
        """Send requests in the thread's network namespace, and stop at the first that fails."""
        with RtNetlink() as netlink:
            for step in steps:
                (error,) = netlink.call_many([step])
                if error not in (0, harmless):
                    raise OSError(error, f"failed to configure the link {self._device}: {os.strerror(error)}")


def _subscribe(groups: int) -> socket.socket:
    opened = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.NETLINK_ROUTE)
    opened.bind((0, groups))
    return opened


def _device_index(device: str) -> int:
    try:
        return socket.if_nametoindex(device)
    except OSError:
        return 0
