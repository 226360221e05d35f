"""Tests the parser of CiliumEgressGatewayPolicy."""

import pytest

from cilia.manifests.errors import BadPolicy
from cilia.model.balancing.egress import ANNOUNCE, IPV6
from cilia.model.balancing.warnings import object_warnings
from tests.unit.model.egress.objects import entry, having, parsed, policy


@pytest.mark.parametrize(
    ("fields", "path"),
    [
        ({"selectors": None}, "spec.selectors"),
        ({"selectors": [{"nodeSelector": {}}]}, "spec.selectors[0]"),
        ({"selectors": [{"podSelector": having(app=None)}]}, "matchLabels.app"),
        ({"destinationCIDRs": ["192.0.2.1"]}, "destinationCIDRs[0]"),
        ({"excludeCIDRs": []}, "spec.excludeCIDRs"),
        ({"egressGateway": None, "egressGateways": []}, "spec.egressGateway"),
        ({"egressGateway": {}}, "nodeSelector"),
        ({"egressGateway": entry(interface="eth1")}, "interface"),
        ({"egressGateway": entry("", interface="a b")}, "interface"),
        ({"egressGateway": entry("192.0.2.7/24")}, "egressIP"),
        ({"egressGateway": entry("224.0.0.1")}, "egressIP"),
        ({"egressGateways": [entry()] * 65}, "egressGateways"),
        ({"annotations": {ANNOUNCE: "arp"}}, ANNOUNCE),
        ({"annotations": {"cilia.io/egress-anounce": "l2"}}, "egress-anounce"),
        ({"annotations": {ANNOUNCE: "l2"}, "egressGateway": entry("")}, "spec.egressGateway"),
        ({"annotations": {IPV6: "192.0.2.8"}}, IPV6),
        ({"annotations": {IPV6: "2001:db8::7,2001:db8::8"}}, IPV6),
    ],
)
def test_invalid_field_is_refused_by_its_path(fields, path):
    with pytest.raises(BadPolicy) as refused:
        policy(**fields)
    assert path in refused.value.path


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"selectors": []}, "spec.selectors is empty"),
        ({"egressGateways": [entry("192.0.2.8")]}, "spec.egressGateway has no effect"),
        ({"excludedCIDRs": ["10.0.0.0/8", "fd00::/8"]}, "fd00::/8 has no effect"),
        ({"destinationCIDRs": ["::/0"]}, "IPv6 destinations use an address of the device"),
        ({"egressGateway": entry("2001:db8::7")}, "IPv4 destinations use an address of the device"),
        ({"destinationCIDRs": ["::/0"], "annotations": {ANNOUNCE: "l2"}}, "IPv6 destinations are dropped"),
        ({"selectors": [{"podSelector": having(a=x), "nodeSelector": having(b=x)} for x in "xy"]}, "its own item"),
    ],
)
def test_part_without_the_expected_effect_gets_a_warning(fields, text):
    (warning,) = object_warnings(parsed(**fields))
    assert text in warning


def test_annotations_give_each_entry_a_floating_ipv6_address():
    annotations = {ANNOUNCE: "l2", IPV6: "2001:DB8::7, 2001:db8::8"}
    found = parsed(annotations=annotations, egressGateways=[entry(), entry("192.0.2.8")])
    assert not object_warnings(found)
    assert [(each.announce, *each.addresses) for each in found.spec.policy.groups] == [
        ("l2", "192.0.2.7", "2001:db8::7"),
        ("l2", "192.0.2.8", "2001:db8::8"),
    ]


def test_group_id_is_the_same_in_every_release_and_after_edits():
    edited = policy(egressGateways=[entry("192.0.2.8"), entry(role="other"), entry(role="third")])
    assert policy().groups[0].id == edited.groups[1].id == 0x4E0DC3F7
    assert len({each.id for each in edited.groups}) == 3


def test_group_without_an_address_keeps_its_id_when_gateways_are_added_or_removed():
    def ids(main, listed=""):
        found = policy(egressGateway=entry("", main), egressGateways=[entry("", each) for each in listed])
        return [each.id for each in found.groups]

    assert ids("a") == ids("wider") == ids("a", "ba")[1:]
    assert ids("a", "abc")[1:] == ids("a", "bc")
