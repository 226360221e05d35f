"""Tests reading IP addresses from the real kernel through netlink."""

import socket
from ipaddress import ip_address

from cilia.runtime.netlink.requests import IFA_ADDRESS, IFA_LOCAL, IFADDRMSG
from cilia.runtime.netlink.rtnetlink import RtNetlink, attribute
from laboratory.datapath.namespace import Namespace
from services.agent.base.datapath.netlink.addresses import (
    IFA_BROADCAST,
    IFA_F_DADFAILED,
    IFA_FLAGS,
    DeviceAddress,
    read_addresses,
)
from tests.unit.agent.base.datapath.netlink.iproute import ip


def packed(address: str) -> bytes:
    return ip_address(address).packed


def found() -> dict[str, DeviceAddress]:
    with RtNetlink() as netlink:
        return {str(ip_address(each.address)): each for each in read_addresses(netlink)}


def test_netlink_dump_returns_device_addresses_with_attributes(namespace: Namespace) -> None:
    ip(
        "addr add 192.0.2.10/24 brd 192.0.2.127 dev d0",
        "addr add 192.0.2.11/24 dev d0",
        "addr add 10.0.0.1 peer 10.0.0.2/32 dev d0",
        "addr add 192.168.1.1/24 scope link dev d0",
        "addr add 2001:db8::7/64 dev d0 nodad",
    )
    addresses, device = found(), namespace.ifindex("d0")
    assert addresses["192.0.2.10"] == DeviceAddress(packed("192.0.2.10"), 24, device, packed("192.0.2.127"))
    assert addresses["192.0.2.11"] == DeviceAddress(packed("192.0.2.11"), 24, device)
    assert addresses["10.0.0.1"] == DeviceAddress(packed("10.0.0.1"), 32, device)
    assert "10.0.0.2" not in addresses
    assert not addresses["192.168.1.1"].is_global
    assert addresses["2001:db8::7"] == DeviceAddress(packed("2001:db8::7"), 64, device)
    assert any(address.startswith("fe80:") and not each.is_global for address, each in addresses.items())
    assert addresses["127.0.0.1"].prefix_bits == 8


class FakeNetlink(RtNetlink):
    def __init__(self, *answers: bytes) -> None:
        self.answers = answers

    def dump(self, kind: int, body: bytes) -> list[bytes]:
        return list(self.answers)


def test_netlink_address_dump_flags_duplicate_address() -> None:
    flags = attribute(IFA_FLAGS, (IFA_F_DADFAILED | 0x200).to_bytes(4, "little"))
    body = attribute(IFA_ADDRESS, packed("2001:db8::7")) + flags
    (only,) = read_addresses(FakeNetlink(IFADDRMSG.pack(socket.AF_INET6, 64, 0, 0, 3) + body))
    assert only.is_duplicate


def test_netlink_messages_without_address_or_of_other_families_are_skipped() -> None:
    ours = attribute(IFA_LOCAL, packed("192.0.2.1")) + attribute(IFA_BROADCAST, packed("192.0.2.3"))
    answers = (
        IFADDRMSG.pack(socket.AF_INET, 30, 0, 0, 3),
        IFADDRMSG.pack(6, 30, 0, 0, 3) + ours,
        IFADDRMSG.pack(socket.AF_INET, 30, 0, 0, 3) + ours,
    )
    (only,) = read_addresses(FakeNetlink(*answers))
    assert only == DeviceAddress(packed("192.0.2.1"), 30, 3, packed("192.0.2.3"))
