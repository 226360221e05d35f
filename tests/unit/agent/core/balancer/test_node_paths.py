"""The agent reports whether a pod's connection to another node is masqueraded."""

from ipaddress import IPv4Address, ip_network
from unittest.mock import MagicMock, Mock

import pytest

from cilia.abi.enums import IpcacheFlag
from services.agent.base.config import NativeFallback, RoutingMode
from services.agent.core.balancer.subsystem import NodePaths


@pytest.mark.parametrize(
    ("facts", "path"),
    [
        ("overlay", "masqueraded"),
        ("overlay firewall", "routed"),
        ("overlay keeping", "routed"),
        ("overlay keeping excluded", "routed"),
        ("native keeping encrypted", "routed"),
        ("overlay excluded", "refused"),
        ("overlay unmasqueraded", "refused"),
        ("native", "routed"),
        ("native encrypted", "masqueraded"),
        ("native distant", "masqueraded"),
    ],
)
def test_path_to_another_node_follows_the_tunnel_and_masquerading(facts, path):
    kernel, routing = MagicMock(), RoutingMode(facts.split()[0])
    kernel.devices.encryption.encrypts = "encrypted" in facts
    kernel.devices.subnets = {4: ip_network("198.51.100.0/24" if "distant" in facts else "192.0.2.0/24")}
    kernel.objects.map().lookup().tunnel = int(IPv4Address("192.0.2.2"))
    kernel.objects.map().lookup().flags = IpcacheFlag.KEEPS_PODS if "keeping" in facts else 0
    kernel.objects.map().__enter__().lookup.return_value = 1 if "excluded" in facts else None
    config = Mock(routing=routing, masquerade="unmasqueraded" not in facts, native_fallback=NativeFallback.TUNNEL)
    config.host_firewall = "firewall" in facts
    assert NodePaths(config, kernel).find(bytes(16)) == path
