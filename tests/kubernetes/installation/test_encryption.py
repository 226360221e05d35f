"""The chart's ``encryption`` values become ipam's settings, or are refused with a reason."""

import pytest

from cilia.runtime.configuration.config import load
from laboratory.errors import CommandFailed
from services.ipam.config import Config
from tests.kubernetes.installation.chart import containers, environment, render, values

CILIUM = {
    "enabled": True,
    "type": "wireguard",
    "strictMode": {"enabled": True, "cidr": "", "ingress": {"enabled": True}},
    "wireguard": {"persistentKeepalive": "0s", "userspaceFallback": False},
}


def ipam_settings(apiserver, **given):
    ipam = next(each for name, _, each in containers(render(apiserver, values(**given))) if name == "ipam/ipam")
    return load(Config, (), environment(ipam, "node1", "192.0.2.1"))


@pytest.mark.parametrize(
    ("given", "setting"),
    [
        ({}, "keep"),
        (None, "keep"),
        ({"enabled": False, "nodeEncryption": True}, "off"),
        (CILIUM, "pods"),
        ({"enabled": True, "nodeEncryption": True}, "nodes"),
    ],
)
def test_encryption_helm_value_reaches_ipam(apiserver, given, setting):
    assert ipam_settings(apiserver, encryption=given).encryption == setting


def test_helm_chart_exempts_control_plane_ports_from_encryption_by_default(apiserver):
    servers = ["https://[2001:db8::1]", "https://api.example:8443/prefix"]
    given = {"port": 6000, "exemptPorts": [22, 6443]}
    found = ipam_settings(apiserver, encryption=given, ports={"nats": 5222}, apiServers=servers)
    assert found.wireguard_port == 6000
    expected = [22, 179, 443, 2378, 2379, 2380, 4223, 4225, 4379, 4380, 5222, 6443, 8443]
    assert sorted(found.encryption_exempt_ports) == expected


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"type": "ipsec"}, "encryption.type: ipsec is not supported"),
        ({"ipsec": {"keyFile": "keys"}}, "IPsec is not supported"),
        ({"nodeEncryption": True}, "needs encryption.enabled"),
        ({"strictMode": {"enabled": True}}, "needs encryption.enabled"),
        ({"enabled": True, "strictMode": {"ingress": {"enabled": False}}}, "always strict"),
        ({"strictMode": {"egress": {"cidr": "10.0.0.0/8"}}}, "strictMode.egress.cidr: 10.0.0.0/8"),
        ({"strictMode": {"allowRemoteNodeIdentities": True}}, "allowRemoteNodeIdentities: true"),
        ({"wireguard": {"persistentKeepalive": "25s"}}, "persistentKeepalive: 25s"),
        ({"wireguard": {"userspaceFallback": True}}, "kernel's WireGuard"),
        ({"wireguard": {"future": 1}}, "future"),
        ({"exemptPorts": [*range(1, 9)]}, "at most 16 ports"),
        ({"port": 65535}, "encryption.port"),
    ],
)
def test_unsupported_encryption_helm_value_is_rejected(apiserver, given, message):
    with pytest.raises(CommandFailed, match=message):
        render(apiserver, values(encryption=given))
