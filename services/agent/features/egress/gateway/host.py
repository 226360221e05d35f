"""Reads the facts about the host from which a gateway chooses its addresses and devices."""

import sys
from collections.abc import Mapping, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass

from cilia.runtime.netlink.rtnetlink import RtNetlink
from services.agent.base.datapath.loader.devices import NodeDevices
from services.agent.base.datapath.loader.egress_hooks import gateway_uplinks
from services.agent.base.datapath.loader.nat_ports import ephemeral_ports, masquerade_ports
from services.agent.base.datapath.netlink.addresses import DeviceAddress, read_addresses
from services.agent.base.datapath.netlink.queries import read_links
from services.agent.core.nat.health import read_default_route
from services.agent.core.routes.table import RTA_OIF


@dataclass(frozen=True, slots=True)
class Host:
    """The host's network. Devices are given by index."""

    names: Mapping[int, str]
    addresses: Sequence[DeviceAddress]
    """The usable global addresses, in the kernel's order."""
    carriers: Mapping[int, bool]
    """Whether each uplink has carrier."""
    holders: Set[int]
    """Loopback and dummy devices, which hold addresses but carry no traffic."""
    default_devices: Mapping[int, int]
    """The device of the default route, by IP version."""
    main_uplink: int
    nat_ports: tuple[int, int]


def read_host(devices: NodeDevices) -> Host:
    """Read the host's network. It blocks on RTNL, and raises OSError."""
    defaults = {}
    with RtNetlink() as netlink:
        links = read_links(netlink)
        addresses = [each for each in read_addresses(netlink) if each.is_global and not each.is_duplicate]
        for version in (4, 6):
            with suppress(OSError):
                defaults[version] = int.from_bytes(
                    read_default_route(netlink, version).get(RTA_OIF, b""), sys.byteorder
                )
    holders = {index for index, link in links.items() if link.kind == "dummy" or link.name == "lo"}
    return Host(
        names={index: link.name for index, link in links.items()},
        addresses=addresses,
        carriers={
            index: links[index].has_carrier for index in (links.keys() - holders).intersection(gateway_uplinks(devices))
        },
        holders=holders,
        default_devices=defaults,
        main_uplink=next(iter(devices.uplinks), 0),
        nat_ports=masquerade_ports(*ephemeral_ports()),
    )
