"""A floating address while its gateways are rebooted and replaced."""

import time

import pytest

from laboratory.egress.gateways import control_plane_stopped, time_of_first_answer, wait_for_gateways
from laboratory.egress.manifests import EGRESS_IPS, GATEWAYS, floating_policy
from laboratory.wait import block_until
from services.agent.features.egress.gateway.peers import MAX_MISSES, TICK_SECONDS
from tests.cluster.egress import BASE
from tests.cluster.egress.scene import expect_alive, targets
from tests.cluster.encryption.nodes import reboot

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
CLUSTER_CONFIG = BASE
ALTERS_CLUSTER = True
WATCH_SECONDS = 10 + MAX_MISSES * TICK_SECONDS
"""Long enough for an agent to start, and to give up on a peer that it cannot hear."""


def test_connections_survive_when_all_gateways_are_replaced_one_after_another(scene):
    scene.apply(floating_policy("node3"), gateways=["node3"])
    held = scene.hold(20)
    for nodes in (GATEWAYS, ("node1", "node2"), ("node1",)):
        scene.apply(floating_policy(*nodes), gateways=nodes)
    expect_alive(held)
    scene.expect_log(EGRESS_IPS)


def test_rebooted_gateway_leaves_the_address_alone_until_the_control_plane_is_back(scene):
    scene.apply(floating_policy())
    held = scene.hold(20)
    scene.remove(scene.web[1])
    with control_plane_stopped(scene.cluster):
        reboot(scene.cluster, "node2", wait=False)
        for target in targets(scene.partner):
            time_of_first_answer(scene.client, target)
        deadline = time.monotonic() + WATCH_SECONDS
        while time.monotonic() < deadline:
            expect_alive(held[:10])
            time.sleep(0.2)
        assert scene.segment.arping(EGRESS_IPS[0]) == ["node3"]
    wait_for_gateways(scene.cluster, *GATEWAYS)
    block_until(lambda: scene.segment.arping(EGRESS_IPS[0]) == ["node2"])
    with scene.segment.unplugged("node3"):
        expect_alive(held)
    scene.expect_log(EGRESS_IPS)
