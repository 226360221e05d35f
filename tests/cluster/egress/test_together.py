"""The egress gateway with mutual TLS, host policy and encryption. tests/cluster/bgp covers BGP."""

from dataclasses import replace

import pytest

from laboratory.balancing.clients import ClientPath
from laboratory.balancing.control import text_of
from laboratory.egress.gateways import time_of_first_answer
from laboratory.egress.manifests import EGRESS_IPS, GATEWAYS, egress_policy, floating_policy
from laboratory.encryption import encrypt, through_wireguard
from laboratory.pool import in_both_modes
from laboratory.traffic.capture import capture
from tests.cluster.egress import BASE
from tests.cluster.egress.scene import expect_alive, source_of, targets
from tests.cluster.host_firewall.scene import DENY_ALL, cidrs

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
FIREWALL = (("host-firewall", "true"),)
CLUSTER_CONFIGS = in_both_modes(
    replace(BASE, secure=True, agent_settings=BASE.agent_settings + FIREWALL, policy_settings=FIREWALL)
)


def expect_survival(scene, held):
    with scene.segment.unplugged("node2"):
        for target in targets(scene.partner):
            time_of_first_answer(scene.client, target)
        expect_alive(held)
    scene.wait_for(*GATEWAYS)


def test_host_policy_that_denies_everything_stops_neither_egress_traffic_nor_failover(scene):
    other = scene.add_server()
    scene.cilia("policy", "apply", "-f", "-", "--force", "--wait", text=text_of(DENY_ALL))
    scene.apply(floating_policy(), egress_policy(name="own", destinationCIDRs=cidrs(other)))
    scene.expect_dropped(scene.hosts["node2"])
    scene.expect(EGRESS_IPS)
    scene.expect(scene.own("node2"), server=other)
    expect_survival(scene, scene.hold())
    scene.expect_log(EGRESS_IPS)


def test_egress_traffic_is_encrypted_up_to_the_gateway(scene):
    """WireGuard broke the gateway in cilium/cilium#24450."""
    scene.apply(floating_policy())
    held = scene.hold()
    scene.undo.callback(encrypt, scene.cluster, "disable")
    encrypt(scene.cluster, "enable")
    with capture(scene.cluster) as wire, through_wireguard(scene.cluster, "node1", "node2", packets=100):
        scene.expect(EGRESS_IPS)
        for target in targets(scene.partner, ["tcp"]):
            assert source_of(ClientPath(scene.client, target), size=200_000) in EGRESS_IPS
        expect_alive(held)
        expect_survival(scene, held + scene.hold())
    assert not wire.problems()
    scene.expect_log(EGRESS_IPS)
