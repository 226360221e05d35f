"""Host policies through restarts, boots, new labels, new nodes and a restore of etcd."""

import asyncio

import pytest

from cilia.contracts.host_policy import HostState
from laboratory.faults.etcd_backups import restore_snapshot, save_snapshot
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import block_until, wait_until, wait_while
from services.agent.features.host_firewall.reconciler import ON_SNAPSHOT
from tests.cluster.encryption.nodes import reboot
from tests.cluster.host_firewall.scene import (
    CLOSED,
    DENY_ALL,
    ONLY_OPEN,
    OPEN,
    apps,
    cidrs,
    expect,
    host_policy,
    rule,
    wrong_verdicts,
)
from tests.cluster.test_node_life import leave

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
ALTERS_CLUSTER = True


async def expect_during(act, allowed, denied):
    """Check verdicts again and again while a blocking function runs, and shortly afterwards."""
    acting = asyncio.create_task(asyncio.to_thread(act))
    try:
        while not acting.done():
            await expect(allowed, denied)
    finally:
        await acting
    for _ in range(10):
        await expect(allowed, denied)


async def test_deletion_of_a_total_denial_reaches_a_restarted_agent(scene, policies):
    flows = [(scene.world, scene.node, CLOSED), (scene.node, scene.world, CLOSED)]
    scene.apply(host_policy(ingressDeny=[{"fromEntities": ["all"]}], egressDeny=[{"toEntities": ["all"]}]))
    assert "NATS" in scene.cilia("policy", "explain", "node2", str(scene.cluster.layout.hub_address), "4222")
    scene.cluster.restart("agent/node2")
    async with echoing([scene.node, scene.world], tcp=[CLOSED]):
        await expect(denied=flows)
        policies.delete_all()
        await expect(flows)
    await scene.wait_for(HostState.OPEN)


async def test_restarts_of_the_agent_and_the_policy_component_change_no_verdict(scene):
    node, a, b = scene.node, scene.pod("node1", "a"), scene.pod("node2", "b")
    scene.apply(host_policy(ingress=[rule(OPEN, fromCIDR=cidrs(scene.world)), rule(OPEN, fromEndpoints=apps("a"))]))
    async with echoing([node], tcp=(OPEN, CLOSED), udp=[OPEN]):
        await expect_during(
            lambda: [scene.cluster.restart(each) for each in ("agent/node2", "service/policy-1")],
            [(scene.world, node, OPEN, "udp"), (a, node, OPEN, "udp")],
            [(scene.world, node, CLOSED), (b, node, OPEN), (scene.peer, node, OPEN)],
        )


async def test_node_follows_its_labels_into_and_out_of_a_policy(scene):
    flows = [(scene.world, scene.node, CLOSED)]
    scene.apply(host_policy(nodeSelector={"matchLabels": {"role": "edge"}}, ingress=[{}]))
    async with echoing([scene.node], tcp=[CLOSED]):
        await expect(flows)
        scene.cluster.restart("agent/node2", settings={"labels": "role=edge"})
        await scene.wait_for(HostState.CONFIRMED, "node2")
        await expect(denied=flows)
        scene.cluster.restart("agent/node2")
        await scene.wait_for(HostState.OPEN)
        await expect(flows)


async def test_node_that_boots_without_the_control_plane_gets_its_policy_and_audit_back(scene):
    cluster, node, world = scene.cluster, scene.node, scene.world
    scene.apply(host_policy(ingress=[rule(OPEN)]), host_policy("trial", {"cilia.io/audit": "true"}, egress=[{}]))
    cluster.kill("nats")
    before = cluster.process("agent/node2")
    booting = asyncio.create_task(asyncio.to_thread(reboot, cluster, "node2"))
    await wait_until(lambda: cluster.process("agent/node2") != before)
    await asyncio.sleep(3)
    cluster.start("nats")
    await booting
    allowed, denied = [(world, node, OPEN), (node, world, CLOSED)], [(world, node, CLOSED)]
    async with echoing([node, world], tcp=(OPEN, CLOSED)):
        await wait_while(lambda: wrong_verdicts(allowed, denied))
        await expect_during(lambda: cluster.restart("agent/node2"), allowed, denied)
    assert str(CLOSED) in scene.cilia("observe", "--verdict", "AUDIT", "--last", "20")


async def test_booted_node_enforces_its_policy_without_nats_and_hands_over_without_a_gap(scene):
    cluster, node, world, pod = scene.cluster, scene.node, scene.world, scene.pod("node1", "a")
    ingress = [
        rule(OPEN, fromCIDR=cidrs(world)),
        rule(OPEN, fromEndpoints=apps("a")),
        rule(CLOSED, fromEntities=["remote-node"]),
    ]
    egress = [{"toEntities": ["remote-node"]}, {"toFQDNs": [{"matchName": "a.test"}]}]
    scene.apply(host_policy(ingress=ingress, egress=egress))
    cluster.kill("nats")
    reboot(cluster, "node2", wait=False)
    allowed = [(world, node, OPEN), (world, node, OPEN, "udp"), (scene.peer, node, CLOSED, "udp")]
    denied = [(world, node, CLOSED), (scene.peer, node, OPEN), (node, world, CLOSED)]

    def restart_and_reconnect():
        cluster.kill("agent/node2")
        cluster.start("agent/node2", wait=False)
        block_until(lambda: log.read_text().count(ON_SNAPSHOT) > before)
        cluster.start("nats")
        block_until(lambda: "now Confirmed" in log.read_text().rpartition(ON_SNAPSHOT)[2])

    async with echoing([node, world], tcp=(OPEN, CLOSED), udp=(OPEN, CLOSED)):
        await wait_while(lambda: wrong_verdicts(allowed, denied))
        log = cluster.layout.log("agent/node2")
        before = log.read_text().count(ON_SNAPSHOT)
        await expect_during(restart_and_reconnect, allowed, denied)
        await expect([(pod, node, OPEN)], [(pod, node, CLOSED)])
    await scene.wait_for()


async def test_node_leaves_and_a_new_one_joins_a_cluster_under_default_deny(scene):
    new = scene.nodes[2]
    scene.apply(DENY_ALL)
    leave(scene.cluster, "node3")
    async with echoing([new], tcp=[CLOSED]):
        await expect([(scene.world, new, CLOSED)])
        scene.cluster.start("agent/node3")
        await scene.wait_for()
        a, b = scene.pod("node1", "a"), scene.pod("node3", "b")
        async with echoing([a, b], tcp=[OPEN]):
            await expect([(a, b, OPEN), (b, a, OPEN)], [(scene.world, new, CLOSED)])


async def test_restore_returns_to_the_saved_policy_without_opening_the_node(scene, tmp_path):
    inbound, later = (scene.world, scene.node), 8083
    scene.apply(ONLY_OPEN)
    save_snapshot(scene.cluster, tmp_path / "backup")
    scene.apply(host_policy(ingress=[rule(OPEN, later, fromCIDR=cidrs(scene.world))]))
    always = [(*inbound, OPEN)], [(*inbound, CLOSED)]

    async def allows_later():
        await expect(*always)
        return await wrong_verdicts(denied=[(*inbound, later)])

    async with echoing([scene.node], tcp=(OPEN, CLOSED, later)):
        assert await allows_later()
        await expect_during(lambda: restore_snapshot(scene.cluster, tmp_path / "backup"), *always)
        await wait_while(allows_later)
    await scene.wait_for()
