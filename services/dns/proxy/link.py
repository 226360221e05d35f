"""The proxy's veth pair, and its entry in ``cilia_dns_proxy``.

::

    proxy's namespace                          node's namespace
    eth0  no address, default via gateway ---  lxc00  on the pods' ingress block
          all that arrives is delivered locally

Only netlink is used, because /proc/sys is read-only in a container.
"""

import errno
import os
import socket
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from cilia.abi import defaults, maps
from cilia.abi.structs import DnsProxy
from cilia.datapath.errors import DatapathError
from cilia.datapath.maps import Map
from cilia.dns.files import PROXY_DEVICE, ProxySettings
from cilia.netlink import requests
from cilia.netlink.rtnetlink import Request, RtNetlink
from cilia.netlink.tc import bind_ingress_to_block
from cilia.netns import inside, open_netns
from services.dns.proxy.sockets import FAMILIES

_INNER_DEVICE: Final = "eth0"
_INNER_MAC: Final = bytes.fromhex("02c111a00053")
_GATEWAY_MAC: Final = defaults.GATEWAY_MAC.hex(":")
_GATEWAYS: Final = {4: "169.254.0.1", 6: "fe80::1"}
"""Next hops that only select the host end's MAC address. They appear in no packet."""
_LOCAL_TABLE: Final = 53


class ProxyLink:
    """The link between the node and the network namespace at ``netns``."""

    def __init__(self, netns: str) -> None:
        self._netns = netns
        self._created: tuple[object, ...] = ()
        """The host end's index, and the settings with which it was created."""
        self._pins: Path | None = None

    def ensure(self, settings: ProxySettings) -> None:
        """Create the link, or undo changes that other software made to it.

        Raises:
            DatapathError: The map is not pinned, as after a reboot until the agent has started.
            OSError: The kernel refused a step.
        """
        self._pins = Path(settings.pin_directory)
        shape = settings.versions, settings.mtu_bytes, settings.ingress_block
        with Map.open_pinned(self._pins, maps.DNS_PROXY) as table:
            if self._created != (_host_index(), shape):
                self._create(settings)
                self._created = _host_index(), shape
            entry = DnsProxy(_host_index(), _INNER_MAC)
            _apply(_host_requests(entry.ifindex, settings))
            if table.lookup(0) != entry:
                table.update(0, entry)

    def remove(self) -> None:
        """Tell the programs that there is no proxy, and delete the link."""
        if self._pins:
            with suppress(DatapathError), Map.open_pinned(self._pins, maps.DNS_PROXY) as table:
                table.update(0, DnsProxy(0, bytes(6)))
        if self._created:
            _delete()

    def _create(self, settings: ProxySettings) -> None:
        _delete()  # closing sockets keep the namespace of a killed process, and its link, alive
        with open_netns(self._netns) as netns:
            pair = requests.new_veth(
                PROXY_DEVICE,
                _GATEWAY_MAC,
                peer=_INNER_DEVICE,
                peer_mac=_INNER_MAC.hex(":"),
                peer_netns=netns,
                mtu_bytes=settings.mtu_bytes,
            )
            _apply([pair])
        host = _host_index()
        _apply([requests.without_link_local(host), *_host_requests(host, settings)])
        with inside(self._netns):
            _apply(_inner_requests(socket.if_nametoindex(_INNER_DEVICE), settings))
        _apply([requests.sync_link_state(host)])


def _host_requests(ifindex: int, settings: ProxySettings) -> list[Request]:
    return [
        bind_ingress_to_block(ifindex, settings.ingress_block),
        requests.set_mtu(ifindex, settings.mtu_bytes),
        requests.set_up(ifindex),
    ]


def _inner_requests(ifindex: int, settings: ProxySettings) -> list[Request]:
    steps = [requests.without_link_local(ifindex), requests.without_arp(ifindex)]
    steps += [requests.set_up(requests.LOOPBACK), requests.set_up(ifindex)]
    for version in settings.versions:
        gateway = _GATEWAYS[version]
        steps += [requests.set_neighbour(ifindex, gateway, _GATEWAY_MAC), requests.add_default_route(ifindex, gateway)]
        steps += requests.deliver_locally(FAMILIES[version], _INNER_DEVICE, _LOCAL_TABLE)
    return steps


def _host_index() -> int:
    try:
        return socket.if_nametoindex(PROXY_DEVICE)
    except OSError:
        return 0


def _delete() -> None:
    _apply([requests.delete_link(PROXY_DEVICE)], harmless=errno.ENODEV)


def _apply(steps: Sequence[Request], harmless: int = errno.EEXIST) -> None:
    """Send requests in the thread's network namespace, and stop at the first that fails."""
    with RtNetlink() as netlink:
        for step in steps:
            (error,) = netlink.call_many([step])
            if error not in (0, harmless):
                raise OSError(error, f"failed to configure the link {PROXY_DEVICE}: {os.strerror(error)}")
