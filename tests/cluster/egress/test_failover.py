"""Connections while gateways die, return, restart and are drained."""

import resource
import time
from contextlib import closing

import pytest

from laboratory.balancing.clients import ClientPath, Flow
from laboratory.egress.gateways import control_plane_stopped, time_of_first_answer, wait_for_gateways
from laboratory.egress.manifests import EGRESS_IPS, GATEWAYS, egress_policy, floating_policy
from laboratory.wait import block_until
from tests.cluster.egress import SWEEP_SECONDS
from tests.cluster.egress.scene import expect_alive, source_of, targets

pytestmark = pytest.mark.cluster
FAILOVER_SECONDS = 2


def expect_failover(scene):
    began = time.monotonic()
    for target in targets(scene.partner, ["tcp"]):
        assert time_of_first_answer(scene.client, target) - began < FAILOVER_SECONDS


def holders(scene):
    return {*map(scene.segment.believed, EGRESS_IPS)}


def test_1000_connections_survive_the_death_and_return_of_a_floating_ips_gateway(scene):
    """cilium/cilium#18230 and #30157, deckhouse/deckhouse#14972. Half have never carried data."""
    scene.apply(floating_policy())
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
    scene.undo.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
    held = scene.hold(1000) + scene.hold(pod=scene.web[2])
    expect_alive(held[:500])
    with control_plane_stopped(scene.cluster), scene.segment.unplugged("node2"):
        expect_failover(scene)
        expect_alive(held)
        held += scene.hold(20)
    scene.wait_for(*GATEWAYS)
    block_until(lambda: holders(scene) == {"node2"})
    expect_alive(held)
    scene.expect(EGRESS_IPS)
    scene.expect_log(EGRESS_IPS)


def test_failover_to_another_address_resets_lost_connections_and_keeps_later_ones(scene):
    scene.apply(egress_policy())
    lost = [scene.undo.enter_context(closing(Flow(scene.client, at))) for at in targets(scene.partner, ["tcp"])]
    with control_plane_stopped(scene.cluster), scene.segment.unplugged("node2"):
        expect_failover(scene)
        scene.expect(scene.own("node3"), scene.client)
        for flow in lost:
            with pytest.raises(ConnectionError):
                flow.ask()
        later = scene.hold()
    scene.wait_for(*GATEWAYS)
    scene.expect(scene.own("node2"))
    expect_alive(later)
    scene.expect_log(scene.own("node2"), scene.own("node3"))


def test_pod_fails_over_to_another_entry_of_a_list_and_returns(scene):
    scene.apply_list()
    ways = [ClientPath(scene.client, target) for target in targets(scene.partner, ["tcp"])]
    own, other = sorted(GATEWAYS, key=lambda node: source_of(ways[0]) not in scene.own(node))
    lost = [scene.undo.enter_context(closing(Flow(scene.client, way.target))) for way in ways]
    with control_plane_stopped(scene.cluster), scene.segment.unplugged(own):
        expect_failover(scene)
        scene.expect(scene.own(other), scene.client)
        for flow in lost:
            with pytest.raises(ConnectionError):
                flow.ask()
        later = scene.hold()
    block_until(lambda: {*map(source_of, ways)} == {*scene.own(own)}, poll_seconds=0.1)
    expect_alive(later)
    scene.expect_log(*map(scene.own, GATEWAYS))


def test_nothing_leaves_while_all_gateways_are_dead(scene):
    scene.apply(floating_policy())
    held = scene.hold()
    with scene.segment.unplugged("node2"), scene.segment.unplugged("node3"):
        for _ in range(2):  # before and after the node notices
            scene.expect_dropped(scene.client)
    scene.wait_for(*GATEWAYS)
    expect_alive(held)
    scene.expect_log(EGRESS_IPS)


def test_connections_keep_their_way_through_a_new_policy_a_new_gateway_and_a_drain(scene):
    """cilium/cilium#19883 and #39245."""
    held = scene.hold(100)

    def check(gateway):
        scene.expect(scene.own(gateway))
        held.extend(scene.hold(100))
        expect_alive(held)

    scene.apply(egress_policy("node3"), gateways=["node3"])
    check("node3")
    scene.apply(egress_policy())
    check("node2")
    with scene.drained("node2"):
        scene.wait_for("node3", "node2")
        check("node3")


def test_drain_hands_connections_to_a_standby_that_was_added_after_them(scene):
    scene.apply(floating_policy("node2"), gateways=["node2"])
    held = scene.hold(100)
    scene.apply(floating_policy())
    with scene.drained("node2"):
        expect_alive(held[:50])
        scene.wait_for("node3", "node2")
        block_until(lambda: holders(scene) == {"node3"})
        with scene.segment.unplugged("node2"):
            scene.expect(EGRESS_IPS, scene.client)
            expect_alive(held)
    scene.expect_log(EGRESS_IPS)


def test_restart_of_the_gateways_agent_and_its_sweeps_move_nothing(scene):
    """The sweep removed the mappings of remote pods in cilium/cilium#23289."""
    scene.apply(floating_policy())
    quiet = [scene.undo.enter_context(closing(Flow(scene.client, at))) for at in targets(scene.partner)]
    before, held = [flow.ask() for flow in quiet], scene.hold()

    def watch(seconds):
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            scene.expect(EGRESS_IPS, scene.client)
            assert holders(scene) == {"node2"}
            time.sleep(0.2)
        wait_for_gateways(scene.cluster, *GATEWAYS)

    with scene.segment.killed("node2"):
        watch(FAILOVER_SECONDS + 1)
        assert scene.segment.arping(EGRESS_IPS[0]) == ["node2"]
    watch(3 * SWEEP_SECONDS)
    expect_alive(held)
    assert [flow.ask() for flow in quiet] == before
    scene.expect_log(EGRESS_IPS)


def test_pods_agent_restarts_and_fails_over_without_the_control_plane(scene):
    scene.apply(floating_policy())
    held = scene.hold()
    with control_plane_stopped(scene.cluster):
        scene.cluster.kill("agent/node1")
        scene.cluster.start("agent/node1", wait=False)
        scene.expect(EGRESS_IPS, scene.client)
        with scene.segment.unplugged("node2"):
            for target in targets(scene.partner):
                time_of_first_answer(scene.client, target)
            expect_alive(held)
    scene.expect_log(EGRESS_IPS)
