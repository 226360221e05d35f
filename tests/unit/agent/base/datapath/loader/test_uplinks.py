"""Which of a host's devices become uplinks."""

from ipaddress import ip_address

import pytest

from cilia.abi.enums import DeviceRole, L3Kind
from services.agent.base.address import ip_text, unpack_ip
from services.agent.base.datapath.loader.uplinks import select_uplinks
from services.agent.base.datapath.netlink.addresses import DeviceAddress
from services.agent.base.datapath.netlink.queries import ARPHRD_LOOPBACK, Link

UPLINK, BRIDGE, IGNORED = DeviceRole.UPLINK, DeviceRole.BRIDGE, DeviceRole.IGNORED
NONE, INFINIBAND = 0xFFFE, 32
HOST = [
    (Link("lo", 65536, link_type=ARPHRD_LOOPBACK), IGNORED),
    (Link("bond0", 1500, kind="bond"), UPLINK),
    (Link("eno1", 1500, master=2), IGNORED),
    (Link("bond0.7", 1500, kind="vlan"), UPLINK),
    (Link("docker0", 1500, kind="bridge"), BRIDGE),
    (Link("veth12ab", 1500, kind="veth", master=5), IGNORED),
    (Link("br0", 1500, kind="bridge"), UPLINK),
    (Link("eno2", 1500, master=7), IGNORED),
    (Link("tailscale0", 1280, kind="tun", link_type=NONE), UPLINK),
    (Link("tap0", 1500, kind="tun"), IGNORED),
    (Link("cali0a1b", 1500, kind="veth"), IGNORED),
    (Link("eth1", 1500, kind="veth"), UPLINK),
    (Link("kube-ipvs0", 1500, kind="dummy"), IGNORED),
    (Link("cilia_vxlan", 1450, kind="vxlan"), IGNORED),
    (Link("ib0", 2044, link_type=INFINIBAND), IGNORED),
    (Link("lxcbr0", 1500, kind="bridge"), BRIDGE),
    (Link("lxc7", 1450, kind="veth"), None),
    (Link("sit0", 1480, kind="sit", link_type=776, is_up=False), None),
]
LINKS = {index: link for index, (link, _) in enumerate(HOST, 1)}
INDEX = {link.name: index for index, link in LINKS.items()}


def select(*names, addresses=(("192.0.2.1", "bond0"),)):
    found = [DeviceAddress(ip_address(address).packed, 24, INDEX[name]) for address, name in addresses]
    return select_uplinks(LINKS, found, own=["192.0.2.1"], names=names)


def with_role(selection, role):
    return {LINKS[index].name for index, device in selection.devices.items() if device.role == role}


@pytest.mark.parametrize(("link", "role"), HOST, ids=[link.name for link, _ in HOST])
def test_uplink_detection_classifies_devices_by_link_type(link, role):
    device = select().devices.get(INDEX[link.name])
    assert (device and device.role) == role


@pytest.mark.parametrize(("kind", "expected"), [("xfrm", L3Kind.IPSEC), ("vti", L3Kind.IPSEC), ("tun", L3Kind.OTHER)])
def test_only_ipsec_interfaces_may_serve_decrypted_clients(kind, expected):
    links = {1: Link("vpn0", 1400, kind=kind, link_type=NONE)}
    assert select_uplinks(links, [], own=["192.0.2.1"], names=()).devices[1].is_l3 == expected


def test_only_devices_without_ethernet_header_are_marked_l3():
    assert [LINKS[index].name for index, device in select().devices.items() if device.is_l3] == ["tailscale0"]


def test_configured_uplinks_override_detection_and_skip_container_bridges():
    selection = select("bond+", "e+")
    assert with_role(selection, UPLINK) == {"bond0", "bond0.7", "eth1"}
    assert with_role(selection, BRIDGE) == {"docker0", "lxcbr0"}
    assert (selection.main, selection.problems) == (tuple(INDEX[name] for name in ("bond0", "bond0.7", "eth1")), ())


def test_unmatched_uplink_pattern_and_unsupported_link_type_are_reported():
    selection = select("wlan+", "ib0")
    assert (selection.main, with_role(selection, UPLINK)) == ((), set())
    assert "no device matches 'wlan+'" in selection.problems[0]
    assert "uplink ib0 has the unsupported link type 32" in selection.problems[1]


def test_masquerade_source_is_node_ip_or_first_device_address():
    addresses = [("192.0.2.9", "bond0"), ("192.0.2.1", "bond0"), ("198.51.100.2", "br0"), ("198.51.100.1", "br0")]
    devices = select(addresses=addresses).devices
    assert [ip_text(unpack_ip(devices[INDEX[name]].ipv4)) for name in ("bond0", "br0")] == ["192.0.2.1", "198.51.100.2"]
    assert devices[INDEX["br0"]].ipv6 == bytes(16)
