"""Finds the devices, routing rules and routes that Cilium left on the node.

The routing table numbers and fwmarks come from Cilium's ``pkg/datapath/linux/linux_defaults``. To
delete a rule or route, the module sends the kernel's own netlink description of it back unchanged.
"""

import errno
import re
import socket
import struct
import sys
from collections.abc import Container, Iterator, Sequence
from functools import partial
from ipaddress import ip_address, ip_network
from typing import Final

from cilia.runtime.netlink.requests import RT_TABLE_MAIN, RTA_DST, RTA_GATEWAY, RTA_OIF, delete_link
from cilia.runtime.netlink.rtnetlink import NLM_F_CREATE, RtNetlink, attribute, attributes
from services.agent.base.datapath.netlink.queries import Link, read_links
from services.agent.programs.cilium_cleanup.leftover import Leftover

_HOST_DEVICE: Final = re.compile(r"cilium_(host|net|vxlan|geneve|wg0|ipip4|ipip6)")
_POD_DEVICE: Final = re.compile(r"lxc(_health|[0-9a-f]{12})")
"""Cilia's pod devices have at most ten digits."""
_HEADER: Final = struct.Struct("=8BI")
"""``struct rtmsg`` and ``struct fib_rule_hdr``."""
_RTM_DELROUTE, _RTM_GETROUTE, _RTM_NEWRULE, _RTM_DELRULE, _RTM_GETRULE = 25, 26, 32, 33, 34
_FRA_PRIORITY, _FRA_FWMARK, _FRA_TABLE, _FRA_PROTOCOL, _RTA_TABLE = 6, 10, 15, 21, 15
_RTPROT_KERNEL, _RT_TABLE_LOCAL, _RTN_LOCAL = 2, 255, 2
_TO_PROXY_TABLE, _MOVED_LOCAL_PRIORITY = 2004, 100
_MARKS: Final = {200: (0xD00, 0xE00), 201: (0xE00,), _TO_PROXY_TABLE: (0x200,), 2005: (0xA00, 0xB00)}
"""Table -> marks of its rules, for IPsec, WireGuard and the proxy."""
_FAMILIES: Final = {socket.AF_INET: "IPv4", socket.AF_INET6: "IPv6"}


def is_cilium_device(link: Link) -> bool:
    """Return True for a device that Cilium created."""
    return bool(
        _HOST_DEVICE.fullmatch(link.name) or (link.kind in ("veth", "netkit") and _POD_DEVICE.fullmatch(link.name))
    )


def find_devices(netlink: RtNetlink) -> Iterator[Leftover]:
    """Yield the devices. Their addresses, routes and programs disappear with them."""
    for link in filter(is_cilium_device, read_links(netlink).values()):
        yield Leftover("device", link.name, partial(_delete_device, netlink, link.name))


def _delete_device(netlink: RtNetlink, name: str) -> None:
    try:
        netlink.call(*delete_link(name))
    except OSError as error:
        if error.errno != errno.ENODEV:  # it went with its peer
            raise


def find_routing(netlink: RtNetlink, pod_networks: Sequence[str]) -> Iterator[Leftover]:
    """Yield the rules, and the routes that do not disappear with Cilium's devices."""
    devices = {index for index, link in read_links(netlink).items() if is_cilium_device(link)}
    for family in _FAMILIES:
        yield from _find_rules(netlink, family)
        for payload in _dump(netlink, _RTM_GETROUTE, family):
            yield from _check_route(netlink, payload, devices=devices, pod_networks=pod_networks)


def _find_rules(netlink: RtNetlink, family: socket.AddressFamily) -> Iterator[Leftover]:
    rules = {payload: attributes(payload[_HEADER.size :]) for payload in _dump(netlink, _RTM_GETRULE, family)}
    local = [given for given in rules.values() if _number(given, _FRA_TABLE) == _RT_TABLE_LOCAL]
    for payload, given in rules.items():
        table, priority, mark = (_number(given, kind) for kind in (_FRA_TABLE, _FRA_PRIORITY, _FRA_FWMARK))
        name = f"{_FAMILIES[family]} priority {priority}"
        if mark in _MARKS.get(table, ()):
            remove = partial(netlink.call, _RTM_DELRULE, 0, payload)
            yield Leftover("rule", f"{name} fwmark {mark:#x} lookup {table}", remove)
        elif local == [given] and (priority, _number(given, _FRA_PROTOCOL)) == (_MOVED_LOCAL_PRIORITY, _RTPROT_KERNEL):
            yield Leftover("rule", f"{name} lookup local (returns to 0)", partial(_restore_local, netlink, payload))


def _restore_local(netlink: RtNetlink, payload: bytes) -> None:
    """Add the kernel's rule first, because the node is unreachable without a rule for the table."""
    original = attribute(_FRA_PRIORITY, bytes(4)) + attribute(_FRA_PROTOCOL, bytes([_RTPROT_KERNEL]))
    netlink.call(_RTM_NEWRULE, NLM_F_CREATE, payload[: _HEADER.size] + original)
    netlink.call(_RTM_DELRULE, 0, payload)


def _check_route(
    netlink: RtNetlink, payload: bytes, *, devices: Container[int], pod_networks: Sequence[str]
) -> Iterator[Leftover]:
    family, length, _, _, _, protocol, _, kind, _ = _HEADER.unpack_from(payload)
    given = attributes(payload[_HEADER.size :])
    if _number(given, RTA_OIF) in devices:
        return
    table, remove = _number(given, _RTA_TABLE), partial(netlink.call, _RTM_DELROUTE, 0, payload)
    if (table, kind, length) == (_TO_PROXY_TABLE, _RTN_LOCAL, 0):
        yield Leftover("route", f"{_FAMILIES[family]} local default table {table}", remove)
    elif (table, protocol) == (RT_TABLE_MAIN, _RTPROT_KERNEL) and length and RTA_GATEWAY in given:
        # Cilium's direct routes claim the kernel's protocol, but other programs can do so too.
        network = ip_network((given[RTA_DST], length))
        name = f"{network} via {ip_address(given[RTA_GATEWAY])}"
        if any(network[0] in pods and network[-1] in pods for pods in map(ip_network, pod_networks)):
            yield Leftover("route", name, remove)
        else:
            yield Leftover("route", name, None, "if it leads to Cilium's pods, pass --pod-network")


def _dump(netlink: RtNetlink, kind: int, family: int) -> list[bytes]:
    """Dump one family. A kernel without IPv6 refuses it, or responds with all other families."""
    try:
        return [each for each in netlink.dump(kind, bytes([family]).ljust(_HEADER.size, b"\0")) if each[0] == family]
    except OSError as error:
        if error.errno != errno.EAFNOSUPPORT:
            raise
        return []


def _number(given: dict[int, bytes], kind: int) -> int:
    return int.from_bytes(given.get(kind, b""), sys.byteorder)
