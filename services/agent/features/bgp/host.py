"""Reads the host's interfaces and gateways that the BGP configuration refers to. The functions run
in a worker thread.
"""

import socket
import struct
import sys
from collections.abc import Container, Iterator, Mapping
from contextlib import suppress
from fcntl import ioctl
from ipaddress import IPv4Interface, IPv6Interface, ip_address, ip_interface
from typing import Final, NamedTuple

from cilia.contracts.announcements import Announcements
from cilia.runtime.net.spans import family_of
from cilia.runtime.netlink.rtnetlink import RtNetlink, attributes
from services.agent.base.datapath.netlink.addresses import read_addresses
from services.agent.base.datapath.netlink.queries import device_name
from services.agent.core.routes.table import FAMILIES, RT_TABLE_MAIN, RTA_GATEWAY, RTA_OIF, RTM_GETROUTE, RTMSG
from services.agent.features.bgp.table import RTA_PRIORITY

_SIOCGIFFLAGS, _IFF_RUNNING = 0x8913, 0x40
_IFREQ: Final = struct.Struct("16sH22x")


class Host(NamedTuple):
    """The host's network configuration, as far as BGP needs it."""

    interfaces: Mapping[str, tuple[IPv4Interface | IPv6Interface, ...]] = {}
    """Name of an interface -> its global addresses."""
    gateways: Mapping[int, tuple[str, str]] = {}
    """IP family -> address and interface of the default gateway."""
    sources: Mapping[str, str] = {}
    """Address of a peer -> the source address of the route to it."""
    down: Container[str] = ()
    """Interfaces without a carrier. Their sessions stay configured, for a quick recovery."""

    def addresses(self) -> dict[str, tuple[str, ...]]:
        """Return the addresses of each interface that is up, without prefix lengths."""
        return {
            name: tuple(str(each.ip) for each in found)
            for name, found in self.interfaces.items()
            if name not in self.down
        }


def read_host(row: Announcements) -> Host:
    """Return what the row's sessions and exports depend on."""
    interfaces: dict[str, tuple[IPv4Interface | IPv6Interface, ...]] = {}
    with RtNetlink() as netlink:
        for each in read_addresses(netlink):
            if each.is_global and not each.is_duplicate and (name := device_name(each.ifindex)):
                interfaces[name] = (*interfaces.get(name, ()), ip_interface((each.address, each.prefix_bits)))
        families = {peering.gateway_family for peering in row.peerings if not peering.address}
        gateways = {family: min(found)[1:] for family in families if (found := [*_read_gateways(netlink, family)])}
    sources = {peer.address: _source_address_for(peer.address) for peer in row.peerings if peer.address}
    return Host(interfaces, gateways, sources, {name for name in interfaces if not _is_running(name)})


def _is_running(name: str) -> bool:
    with suppress(OSError), socket.socket() as probe:
        request = _IFREQ.pack(name.encode(errors="surrogateescape"), 0)
        return bool(_IFREQ.unpack(ioctl(probe, _SIOCGIFFLAGS, request))[1] & _IFF_RUNNING)
    return False


def _read_gateways(netlink: RtNetlink, family: int) -> Iterator[tuple[int, str, str]]:
    for payload in netlink.dump(RTM_GETROUTE, RTMSG.pack(FAMILIES[family], 0, 0, 0, RT_TABLE_MAIN, 0, 0, 0, 0)):
        is_default = (payload[0], payload[1]) == (FAMILIES[family], 0)
        if is_default and RTA_GATEWAY in (given := attributes(payload[RTMSG.size :])):
            metric, device = (int.from_bytes(given.get(key, b""), sys.byteorder) for key in (RTA_PRIORITY, RTA_OIF))
            if _is_running(name := device_name(device)):
                yield metric, str(ip_address(given[RTA_GATEWAY])), name


def _source_address_for(address: str) -> str:
    with suppress(OSError), socket.socket(FAMILIES[family_of(address)], socket.SOCK_DGRAM) as probe:
        probe.connect((address, 179))  # sends nothing
        return str(probe.getsockname()[0])
    return ""
