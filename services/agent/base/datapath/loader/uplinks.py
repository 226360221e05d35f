"""Selects the uplinks: the host devices that get the BPF programs for masquerading and NodePorts.
This module does no I/O.

A pod's packet can leave through any device that the host has a route to, and a client can reach a
NodePort through any of them. Unless the setting ``uplinks`` names the devices, all devices are
therefore uplinks, except those that lead nowhere or only to other local software.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Final, NamedTuple

from cilia.abi.enums import DeviceRole, L3Kind
from cilia.abi.structs import Device
from services.agent.base.address import ip_to_int, pack_ip
from services.agent.base.datapath.netlink.addresses import DeviceAddress
from services.agent.base.datapath.netlink.queries import ARPHRD_ETHER, ARPHRD_LOOPBACK, Link

POD_DEVICE: Final = re.compile(r"lxc\d+")
L3_TYPES: Final = frozenset({512, 519, 768, 769, 776, 778, 823, 0xFFFE, 0xFFFF})
"""Link types without a header (linux/if_arp.h): PPP, raw IP, IP tunnels, tun and WireGuard."""
_IPSEC_KINDS: Final = ("xfrm", "vti", "vti6")
_NEVER_UPLINKS: Final = ("dummy", "ifb", "vrf")
_LOCAL_PEERS: Final = ("veth", "netkit", "tun")
"""Kinds of Ethernet devices that usually lead to a local container or virtual machine."""


class UplinkSelection(NamedTuple):
    """The host's devices by index, as the data plane treats them."""

    devices: dict[int, Device]
    """Entries of cilia_devices."""
    main: tuple[int, ...]
    """The named uplinks, or else the device with the node's address."""
    problems: tuple[str, ...]


class Segment(NamedTuple):
    """An Ethernet device that leads out of the host, with the subnets of its addresses."""

    name: str
    subnets: frozenset[IPv4Network | IPv6Network] = frozenset()
    is_uplink: bool = True

    def contains(self, address: str) -> bool:
        """Return True if the device's neighbours resolve an address by ARP or NDP."""
        parsed = ip_address(address)
        return any(parsed in each for each in self.subnets)


def select_uplinks(
    links: Mapping[int, Link], addresses: Sequence[DeviceAddress], *, own: Sequence[str], names: Sequence[str]
) -> UplinkSelection:
    """Give each device its role and its addresses for masquerading.

    Args:
        own: The node's addresses, IPv4 first.
        names: The setting ``uplinks``.
    """
    preferred = [ip_address(address).packed for address in own]
    underlay = underlay_of(addresses, own[0])
    links = {index: link for index, link in links.items() if not POD_DEVICE.fullmatch(link.name)}
    main = _match_names(links, names) if names else [underlay] * (underlay in links)
    devices = {}
    for index, link in links.items():
        usable = [each for each in addresses if each.ifindex == index and each.is_global and not each.is_duplicate]
        if index in main:
            role = DeviceRole.UPLINK if is_supported(link) else DeviceRole.IGNORED
        elif link.is_up or usable:
            ports = [port for port in links.values() if port.master == index]
            role = _detect_role(link, ports, has_address=bool(usable))
            role = DeviceRole.IGNORED if names and role is DeviceRole.UPLINK else role
        else:
            continue  # The data plane treats it as a new device when it comes up.
        ipv4, ipv6 = (_main_address(usable, preferred, size) for size in (4, 16))
        kind = L3Kind.IPSEC if link.kind in _IPSEC_KINDS else L3Kind.OTHER
        devices[index] = Device(ipv4, ipv6, role, kind if link.link_type in L3_TYPES else 0)
    problems = [f"no device has the node's address {own[0]}"] * (not underlay)
    problems += [f"no device matches {name!r} (setting 'uplinks')" for name in names if not _match_names(links, [name])]
    problems += [
        f"uplink {links[index].name} has the unsupported link type {links[index].link_type}, "
        "so masquerading and NodePorts do not work on it"
        for index in main
        if not is_supported(links[index])
    ]
    return UplinkSelection(devices, tuple(index for index in main if is_supported(links[index])), tuple(problems))


def find_segments(
    links: Mapping[int, Link], addresses: Sequence[DeviceAddress], devices: Mapping[int, Device]
) -> dict[int, Segment]:
    """Return the Ethernet uplinks, and the devices that only the setting ``uplinks`` leaves out."""
    found, shared = {}, [each for each in addresses if each.is_global and each.prefix_bits < 8 * len(each.address)]
    for index in sorted(devices.keys() & links.keys()):
        link, is_uplink = links[index], devices[index].role == DeviceRole.UPLINK
        own = (each for each in shared if each.ifindex == index)
        subnets = frozenset(ip_network((each.address, each.prefix_bits), strict=False) for each in own)
        role = _detect_role(link, (port for port in links.values() if port.master == index), has_address=bool(subnets))
        if link.link_type == ARPHRD_ETHER and (is_uplink or role is DeviceRole.UPLINK):
            found[index] = Segment(link.name, subnets, is_uplink)
    return found


def underlay_of(addresses: Iterable[DeviceAddress], address: str) -> int:
    """Return the index of the device that has the node's address, or 0."""
    wanted = ip_address(address).packed
    return max((each.ifindex for each in addresses if each.address == wanted), default=0)


def is_supported(link: Link) -> bool:
    """Return true if the programs can parse the device's packets."""
    return link.link_type in (ARPHRD_ETHER, ARPHRD_LOOPBACK, *L3_TYPES)


def carries_traffic(link: Link) -> bool:
    """Return false for a device that only holds addresses."""
    return link.link_type != ARPHRD_LOOPBACK and link.kind not in _NEVER_UPLINKS


def _match_names(links: Mapping[int, Link], names: Iterable[str]) -> list[int]:
    """Return the devices with these names. A final ``+`` matches any rest of a name.

    Such a pattern skips Cilia's own devices and the ports of bonds and bridges.
    """
    found = (
        index
        for name in names
        for index, link in links.items()
        if link.name == name
        or (name.endswith("+") and link.name.startswith(name[:-1]) and not link.master and not _is_overlay(link))
    )
    return list(dict.fromkeys(found))


def _detect_role(link: Link, ports: Iterable[Link], *, has_address: bool) -> DeviceRole:
    if link.master or _is_overlay(link) or not is_supported(link) or not carries_traffic(link):
        return DeviceRole.IGNORED
    if link.kind == "bridge" and all(map(_leads_to_local_peer, ports)):
        return DeviceRole.BRIDGE
    return DeviceRole.IGNORED if _leads_to_local_peer(link) and not has_address else DeviceRole.UPLINK


def _is_overlay(link: Link) -> bool:
    """Return true for Cilia's own devices, and for Cilium's during a migration."""
    return link.name.startswith(("cilia_", "cilium_"))


def _leads_to_local_peer(link: Link) -> bool:
    """Return true for the host's end of a container's link. A node that is itself a container has
    veth devices with the names of network cards.
    """
    return link.kind in _LOCAL_PEERS and link.link_type == ARPHRD_ETHER and not link.name.startswith(("eth", "en"))


def _main_address(addresses: Iterable[DeviceAddress], preferred: Sequence[bytes], size: int) -> bytes:
    """Return a device's address of one family: the node's own, or else the first."""
    found = sorted((each.address for each in addresses if len(each.address) == size), key=lambda a: a not in preferred)
    return pack_ip(ip_to_int(str(ip_address(found[0]))) if found else 0)
