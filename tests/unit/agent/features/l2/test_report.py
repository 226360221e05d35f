"""Tests which L2 announcements a node with two network cards makes and reports."""

from ipaddress import ip_network

import pytest

from cilia.contracts.announcements import L2_CLASS, L2Rule, ServiceChoice
from laboratory.service_maps import service_view
from services.agent.base.address import parse_packed
from services.agent.base.datapath.loader.uplinks import Segment
from services.agent.features.announced_addresses import AddressReport
from services.agent.features.l2.candidacy import EligibleAddresses, LinkState, report_address

ADDRESS = "203.0.113.1"
ONE = {parse_packed(ADDRESS)}
LAN = Segment("eth1", frozenset([ip_network("203.0.113.0/24")]))


@pytest.mark.parametrize(
    ("second", "is_announced", "problem"),
    [
        (LinkState(LAN, ONE, ONE), True, ""),
        (LinkState(LAN, ONE), False, ""),
        (LinkState(LAN, ONE, problem="no link"), False, "no link"),
        (LinkState(LAN), False, "add eth1 to spec.interfaces"),
        (LinkState(LAN._replace(is_uplink=False)), False, "setting 'uplinks'"),
        (LinkState(Segment("spare"), ONE, problem="no link"), True, ""),
    ],
)
def test_announcement_counts_only_on_the_device_with_the_subnet(second, is_announced, problem):
    report_address(ADDRESS, [LinkState(Segment("eth0"), ONE, ONE), second], report := AddressReport())
    assert report.addresses == [ADDRESS] * is_announced
    assert [problem in each for each in report.problems] == [True] * bool(problem)


@pytest.mark.parametrize(
    ("segment", "interfaces", "is_eligible"),
    [(LAN, (), True), (Segment("eth1"), (), False), (Segment("eth1"), ("^eth",), True)],
)
def test_secondary_uplink_announces_if_named_or_in_the_subnet(segment, interfaces, is_eligible):
    rule = L2Rule("lan", ServiceChoice(L2_CLASS, balancer_ips=True), interfaces)
    views = {"shop/web": service_view([], balancer_ips=(ADDRESS,))}
    assert bool(EligibleAddresses("here").set_rules((rule,), views, segment)) is is_eligible
