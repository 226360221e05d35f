"""Computes the contents of cilia_host_addresses, the BPF map of the host's own IP addresses.
No I/O.

These are the addresses of all devices, plus those that the kernel adds: IPv4 broadcast addresses,
and the IPv6 subnet-router anycast addresses of a forwarding node (RFC 4291, 2.6.1). Loopback
addresses need no entry, because the BPF programs recognise them.
"""

from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final

from cilia.abi.enums import HostAddressKind
from cilia.contracts.ipam import MAX_NODE_ADDRESSES
from services.agent.base.address import ip_to_int
from services.agent.base.datapath.netlink.addresses import DeviceAddress

POINT_TO_POINT_BITS: Final = {4: 31, 6: 127}
"""Networks of this length or longer have neither broadcast nor anycast (RFC 3021, RFC 6164)."""


class HostAddresses:
    """The desired entries of cilia_host_addresses, recomputed from the devices' addresses."""

    def __init__(self) -> None:
        self.desired: dict[int, HostAddressKind] = {}
        self.published: tuple[str, ...] = ()
        """The addresses that are published to other nodes."""
        self._changed: set[int] = set()

    @property
    def own(self) -> frozenset[int]:
        """The node's own addresses, without broadcast addresses."""
        return frozenset(address for address, kind in self.desired.items() if kind is HostAddressKind.OWN)

    def take_changes(self) -> set[int]:
        """Return the addresses that were added, removed or changed since the last call."""
        changed, self._changed = self._changed, set()
        return changed

    def replace(self, found: Iterable[DeviceAddress], unpublished: frozenset[int] = frozenset()) -> None:
        """Recompute the entries from the current addresses of all devices.

        Args:
            unpublished: Indices of the devices whose addresses are not published to other nodes.
        """
        present = [each for each in found if not each.is_duplicate and not ip_address(each.address).is_loopback]
        fresh = desired_entries(present)
        for address in fresh.keys() | self.desired.keys():
            if fresh.get(address) is not self.desired.get(address):
                self._changed.add(address)
        for address in self._changed:
            if address in fresh:
                self.desired[address] = fresh[address]
            else:
                self.desired.pop(address, None)
        self.published = published_addresses(each for each in present if each.ifindex not in unpublished)


def desired_entries(present: Iterable[DeviceAddress]) -> Mapping[int, HostAddressKind]:
    """Return the addresses that the host receives on. An assigned address overrides a broadcast."""
    broadcast: set[int] = set()
    own: set[int] = set()
    for each in present:
        address = ip_address(each.address)
        own.add(ip_to_int(str(address)))
        network = ip_network((each.address, each.prefix_bits), strict=False)
        if each.broadcast:
            broadcast.add(ip_to_int(str(IPv4Address(each.broadcast))))
        if each.prefix_bits >= POINT_TO_POINT_BITS[address.version]:
            continue
        if isinstance(network, IPv4Network):
            broadcast.add(ip_to_int(str(network.broadcast_address)))
        elif isinstance(network, IPv6Network):
            own.add(ip_to_int(str(network.network_address)))
    return {
        **dict.fromkeys(broadcast, HostAddressKind.BROADCAST),
        **dict.fromkeys(own, HostAddressKind.OWN),
    }


def published_addresses(present: Iterable[DeviceAddress]) -> tuple[str, ...]:
    """Return the global addresses to publish, sorted and limited to MAX_NODE_ADDRESSES."""
    found: set[IPv4Address | IPv6Address] = {ip_address(each.address) for each in present if each.is_global}
    reported = sorted((each for each in found if not each.is_link_local), key=lambda each: (each.version, each))
    return tuple(map(str, reported[:MAX_NODE_ADDRESSES]))
