"""A gateway's choice of address, device and ports."""

from ipaddress import ip_address, ip_network

import pytest

from cilia.contracts.egress import EgressPolicy, GatewayGroup, GatewayNode
from cilia.runtime.errors import BadConfig
from services.agent.base.address import parse_packed
from services.agent.base.config import Config
from services.agent.base.datapath.netlink.addresses import DeviceAddress
from services.agent.base.datapath.netlink.xfrm import IpsecSelector
from services.agent.features.egress.gateway.desired import is_ready, plan_group, respect_ipsec
from services.agent.features.egress.gateway.host import Host

NODES = tuple(GatewayNode(f"gw{each}", f"192.0.2.{each}") for each in (1, 2, 3))
HOST = Host(
    names={1: "lo", 2: "eth0", 3: "eth1", 4: "tun0", 5: "eth2"},
    addresses=[
        *(
            DeviceAddress(ip_address(each).packed, 24, device)
            for device, each in enumerate(["198.51.100.1", "192.0.2.1", "203.0.113.1", "10.8.0.1", "10.9.0.1"], 1)
        ),
        *(DeviceAddress(ip_address(f"2001:db8::{age}").packed, 64, 2, is_transient=age == 3) for age in (1, 2, 3)),
    ],
    carriers={2: True, 3: True, 5: False},
    holders={1},
    default_devices={4: 2, 6: 2},
    main_uplink=2,
    nat_ports=(1024, 29_999),
)


def plan(node="gw1", families=(4,), **fields):
    return plan_group(GatewayGroup(1, NODES, **fields), HOST, node=node, families=families)


@pytest.mark.parametrize(
    ("fields", "address", "device", "is_bound"),
    [
        ({}, "192.0.2.1", 2, False),
        ({"interface": "eth1"}, "203.0.113.1", 3, True),
        ({"egress_ipv4": "198.51.100.1"}, "198.51.100.1", 2, False),
        ({"egress_ipv4": "203.0.113.9", "announce": "l2"}, "203.0.113.9", 3, True),
        ({"egress_ipv4": "198.51.100.9", "announce": "bgp"}, "198.51.100.9", 2, False),
    ],
)
def test_group_gets_its_address_and_device(fields, address, device, is_bound):
    assert plan(**fields).entry.ipv4 == (parse_packed(address), device, is_bound, True, False)


def test_default_ipv6_address_is_the_oldest_stable_one():
    assert plan().entry.ipv6.address == parse_packed("2001:db8::2")


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"egress_ipv4": "192.0.2.9"}, "no device has the address 192.0.2.9"),
        ({"interface": "eth9"}, "there is no device eth9"),
        ({"interface": "eth2"}, "eth2 has no carrier"),
        ({"interface": "tun0"}, "10.8.0.1 would leave through tun0, which is not an uplink"),
    ],
)
def test_group_that_cannot_be_served_names_the_reason(fields, problem):
    assert (is_ready(plan(**fields).entry), plan(**fields).problem) == (False, problem)


def test_other_family_leaves_with_the_address_of_the_device_that_has_the_egress_ip():
    """Cilium does so, and its policies can name only one address."""
    planned = plan(families=(4, 6), egress_ipv4="192.0.2.1")
    assert (planned.entry.ipv6, planned.problem) == ((parse_packed("2001:db8::2"), 2, False, True, False), "")
    assert plan(families=(4, 6), egress_ipv6="2001:db8::1").entry.ipv4.address == parse_packed("192.0.2.1")
    assert not plan(egress_ipv4="192.0.2.1").entry.ipv6.is_ready


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"egress_ipv4": "192.0.2.9", "announce": "l2"}, "the policy names no IPv6 egress address"),
        ({"egress_ipv4": "192.0.2.9"}, "no device has the address 192.0.2.9"),
        ({"egress_ipv4": "203.0.113.1"}, "eth1 has no global IPv6 address"),
    ],
)
def test_named_ipv4_address_does_not_let_ipv6_leave_with_that_of_another_device(fields, problem):
    planned = plan(families=(4, 6), **fields)
    assert (planned.entry.ipv6.is_ready, planned.problem) == (False, problem)


@pytest.mark.parametrize(
    ("source", "destination", "is_served"),
    [
        ("192.0.2.0/24", "10.1.0.0/16", False),
        ("0.0.0.0/0", "0.0.0.0/0", False),
        ("192.0.2.1", "10.1.2.3", False),
        ("192.0.2.1", "10.1.128.0/17", False),
        ("2001:db8::/64", "fd00:1::/64", False),
        ("192.0.2.2", "10.1.0.0/16", True),
        ("192.0.2.1", "10.2.0.0/16", True),
        ("192.0.2.1", "10.1.200.0/24", True),
        ("192.0.2.1", "10.1.200.7", True),
        ("::/0", "fd00:2::/64", True),
    ],
)
def test_group_is_served_unless_ipsec_covers_its_address_and_a_destination(source, destination, is_served):
    policy = EgressPolicy("partner", destinations=("10.1.0.0/16", "fd00:1::/48"), excluded=("10.1.200.0/24",))
    selector = IpsecSelector(ip_network(source), ip_network(destination))
    planned = respect_ipsec(plan(families=(4, 6)), policy, [selector])
    assert (is_ready(planned.entry), "IPsec" not in planned.problem) == (is_served, is_served)


def test_gateways_of_a_floating_address_divide_the_ports():
    entries = [plan(each.name, egress_ipv4="192.0.2.9", announce="l2").entry for each in NODES]
    assert [(each.first_own_port, each.own_ports) for each in entries] == [
        (1024 + 21_504 * n, 21_504) for n in range(3)
    ]


@pytest.mark.parametrize("ports", [(2000,), (80, 2000), (3000, 2000), (2000, 70_000)])
def test_invalid_port_range_is_refused(ports):
    with pytest.raises(BadConfig, match="egress_gateway_ports"):
        Config(node="gw1", ipv4="192.0.2.1", egress_gateway_ports=ports)
