"""Tests how the node's local addresses are derived from the addresses of its devices."""

from ipaddress import ip_address

import pytest

from cilia.abi.enums import HostAddressKind
from cilia.contracts.ipam import MAX_NODE_ADDRESSES
from services.agent.base.address import ip_text, ip_to_int
from services.agent.base.datapath.netlink.addresses import DeviceAddress
from services.agent.core.host.addresses import HostAddresses, published_addresses

OWN, BROADCAST = HostAddressKind.OWN, HostAddressKind.BROADCAST
UPLINK, HOST = 2, 9


def on(
    cidr: str, ifindex: int = UPLINK, *, broadcast: str = "", is_global: bool = True, is_duplicate: bool = False
) -> DeviceAddress:
    address, _, bits = cidr.partition("/")
    packed = ip_address(broadcast).packed if broadcast else b""
    return DeviceAddress(ip_address(address).packed, int(bits), ifindex, packed, is_global, is_duplicate)


def entries(*found: DeviceAddress) -> dict[str, HostAddressKind]:
    addresses = HostAddresses()
    addresses.replace(found)
    return {ip_text(address): kind for address, kind in addresses.desired.items()}


EXPECTED = {
    "an address and its network's broadcast": (
        [on("192.0.2.10/24")],
        {"192.0.2.10": OWN, "192.0.2.255": BROADCAST},
    ),
    "a broadcast address that was set beside the network's": (
        [on("192.0.2.10/24", broadcast="192.0.2.127")],
        {"192.0.2.10": OWN, "192.0.2.127": BROADCAST, "192.0.2.255": BROADCAST},
    ),
    "a lone address": ([on("192.0.2.10/32")], {"192.0.2.10": OWN}),
    "a link of two": ([on("192.0.2.10/31")], {"192.0.2.10": OWN}),
    "a link of two in IPv6": ([on("2001:db8::1/127")], {"2001:db8::1": OWN}),
    "an address of IPv6 and its network's any router": (
        [on("2001:db8:0:1::7/64")],
        {"2001:db8:0:1::7": OWN, "2001:db8:0:1::": OWN},
    ),
    "a link-local address": ([on("fe80::7/64", is_global=False)], {"fe80::7": OWN, "fe80::": OWN}),
    "loopback is left to the programs": ([on("127.0.0.1/8"), on("::1/128")], {}),
    "what a device has is no broadcast address": (
        [on("192.0.2.255/32"), on("192.0.2.1/24")],
        {"192.0.2.255": OWN, "192.0.2.1": OWN},
    ),
    "another host's": ([on("2001:db8::7/128", is_duplicate=True)], {}),
    "of several devices": (
        [on("192.0.2.10/32"), on("172.17.0.1/32", 5), on("10.99.0.1/32", 1)],
        {"192.0.2.10": OWN, "172.17.0.1": OWN, "10.99.0.1": OWN},
    ),
}


@pytest.mark.parametrize(("found", "expected"), EXPECTED.values(), ids=EXPECTED)
def test_node_local_addresses_are_derived_from_device_addresses(
    found: list[DeviceAddress], expected: dict[str, HostAddressKind]
) -> None:
    assert entries(*found) == expected


def test_host_address_tracker_reports_only_changed_addresses() -> None:
    addresses = HostAddresses()
    addresses.replace([on("192.0.2.10/32"), on("192.0.2.11/32")])
    assert addresses.take_changes() == {ip_to_int("192.0.2.10"), ip_to_int("192.0.2.11")}
    addresses.replace([on("192.0.2.11/32", 7), on("192.0.2.12/32")])
    assert addresses.take_changes() == {ip_to_int("192.0.2.10"), ip_to_int("192.0.2.12")}
    assert addresses.own == {ip_to_int("192.0.2.11"), ip_to_int("192.0.2.12")}
    addresses.replace([on("192.0.2.12/32"), on("192.0.2.11/32")])
    assert addresses.take_changes() == set()


def test_host_address_on_two_devices_stays_until_removed_from_both() -> None:
    addresses = HostAddresses()
    addresses.replace([on("192.0.2.10/32", 2), on("192.0.2.10/32", 3)])
    addresses.take_changes()
    addresses.replace([on("192.0.2.10/32", 3)])
    assert addresses.take_changes() == set()
    addresses.replace([])
    assert addresses.take_changes() == {ip_to_int("192.0.2.10")}


def test_host_address_change_reverted_before_read_is_still_reported() -> None:
    addresses = HostAddresses()
    addresses.replace([on("192.0.2.10/32")])
    addresses.replace([])
    assert addresses.take_changes() == {ip_to_int("192.0.2.10")}
    assert addresses.desired == {}


def test_node_publishes_only_its_global_scope_addresses() -> None:
    addresses = HostAddresses()
    addresses.replace(
        [
            on("2001:db8::7/64"),
            on("192.0.2.10/24"),
            on("fe80::7/64", is_global=False),
            on("fe80::8/64"),
            on("10.1.0.1/32", HOST),
            on("192.168.5.1/24", is_global=False),
        ],
        frozenset({HOST}),
    )
    assert addresses.published == ("192.0.2.10", "2001:db8::7")


def test_published_node_addresses_are_capped_deterministically() -> None:
    many = [on(f"10.{number >> 8}.{number & 255}.1/32") for number in range(1000)]
    told = published_addresses(many)
    assert len(told) == MAX_NODE_ADDRESSES
    assert told == published_addresses(reversed(many))
