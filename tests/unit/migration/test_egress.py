"""``cilia migrate check`` accepts egress gateways, and names what changes a packet's source."""

import json

import pytest

from cilia.contracts.migration import Support
from tests.unit.cli.commands.test_migrate_check import Check, manifest
from tests.unit.cli.commands.test_migrate_values import converted

GATEWAY = {"nodeSelector": {}, "egressIP": "192.0.2.10"}
SPEC = {"selectors": [{"podSelector": {}}], "destinationCIDRs": ["0.0.0.0/0"], "egressGateway": GATEWAY}
PAIRS = [
    {"podSelector": {"matchLabels": {"app": each}}, "nodeSelector": {"matchLabels": {"zone": each}}} for each in "ab"
]


@pytest.mark.parametrize(
    ("fields", "support", "text"),
    [
        ({}, Support.UNCHANGED, "it is supported"),
        ({"destinationCIDRs": ["::/0"]}, Support.UNCHANGED, "IPv6 destinations use an address of the device"),
        ({"egressGateway": {"nodeSelector": {}}}, Support.DIFFERENT, "stand by with their own addresses"),
        ({"egressGateways": [GATEWAY, GATEWAY | {"egressIP": "192.0.2.11"}]}, Support.DIFFERENT, "another of the"),
        ({"excludedCIDRs": ["10.0.0.0/8"]}, Support.DIFFERENT, "limit only this policy"),
        ({"selectors": PAIRS}, Support.UNSUPPORTED, "limits only its own item"),
        ({"egressGateway": GATEWAY | {"interface": "eth1"}}, Support.UNSUPPORTED, "it is rejected"),
    ],
)
def test_egress_gateway_policy_has_a_finding_for_each_difference(check: Check, fields, support, text) -> None:
    report = check({"egress.yaml": manifest("CiliumEgressGatewayPolicy", json.dumps(SPEC | fields))})
    (found,) = (each for each in report.findings if "CiliumEgressGatewayPolicy" in each.subject)
    assert found.support is support
    assert text in found.detail


@pytest.mark.parametrize(
    "text",
    [
        "egressGateway: {enabled: true, reconciliationTriggerInterval: 2s, maxPolicyEntries: 9}",
        "extraConfig: {enable-ipv4-egress-gateway: 'true'}",
    ],
)
def test_egress_gateway_switch_is_converted(text: str) -> None:
    found = converted(text)
    assert found.values["egressGateway"] == {"enabled": True}
    assert {each.support for key, each in found.findings.items() if "egress" in key} == {Support.UNCHANGED}
