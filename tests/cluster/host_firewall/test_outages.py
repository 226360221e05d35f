"""Host policies while an agent is frozen, and through a restore that no component survives."""

import pytest

from cilia.contracts.host_policy import HostState
from laboratory.faults.etcd_backups import restore_snapshot, save_snapshot
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import wait_until, wait_while
from services.agent.features.host_firewall.disabled import COPIES_FILE
from tests.cluster.host_firewall.scene import CLOSED, OPEN, apps, cidrs, expect, host_policy, rule, wrong_verdicts

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]
ALTERS_CLUSTER = True


async def test_new_pod_that_a_host_policy_denies_never_reaches_a_host_with_a_frozen_agent(scene):
    node, third = scene.node, scene.nodes[2]
    rules = {
        "ingress": [{"fromEntities": ["all"]}],
        "egress": [{"toEntities": ["all"]}],
        "ingressDeny": [rule(CLOSED, fromEndpoints=apps("denied"))],
        "egressDeny": [rule(CLOSED, toEndpoints=apps("denied"))],
    }
    scene.apply(host_policy(**rules))
    scene.cluster.freeze("agent/node2")
    try:
        denied, other = scene.pod("node1", "denied"), scene.pod("node1", "other")
        forbidden = [(node, denied, CLOSED), *((denied, each, CLOSED) for each in scene.nodes)]
        async with echoing([*scene.nodes, denied], tcp=(OPEN, CLOSED)):
            await expect([(other, node, CLOSED), (denied, third, OPEN)], forbidden)
    finally:
        scene.cluster.thaw("agent/node2")
    async with echoing([*scene.nodes, denied], tcp=(OPEN, CLOSED)):
        await wait_while(lambda: wrong_verdicts([(denied, node, OPEN)]))
        await expect(denied=forbidden)


async def test_node_rolls_back_to_a_version_that_only_its_agent_remembers(scene, tmp_path):
    cluster, inbound = scene.cluster, (scene.world, scene.node)
    scene.apply(host_policy(ingress=[rule(OPEN, fromCIDR=["198.18.0.0/24"])]), options=("--confirm",))
    await scene.wait_for(HostState.PROBATION)
    scene.cilia("policy", "confirm")
    await scene.wait_for()
    save_snapshot(cluster, tmp_path / "backup")
    # node3 loses its copy. It needs a version of its own, or the other nodes would offer it.
    own = host_policy("own", nodeSelector={"matchLabels": {"kubernetes.io/hostname": "node3"}}, ingress=[{}])
    scene.apply(host_policy(ingress=[rule(OPEN, fromCIDR=cidrs(scene.world))]), own)
    confirmed, forgotten = (scene.hosts()[node].confirmed for node in ("node2", "node3"))
    kept, lost = (cluster.layout.node_state(node) / COPIES_FILE for node in ("node2", "node3"))
    await wait_until(lambda: str(confirmed) in kept.read_text())
    components = [name for name in cluster.state.processes if name.startswith(("service/", "agent/node3"))]
    for name in components:
        cluster.kill(name)
    lost.unlink()
    restore_snapshot(cluster, tmp_path / "backup")
    for name in components:
        cluster.start(name, wait=False)
    async with echoing(scene.nodes, tcp=(OPEN, CLOSED)):
        await wait_while(lambda: wrong_verdicts(denied=[(*inbound, OPEN)]))  # the backup's policy is on probation
        await scene.wait_for(HostState.ROLLED_BACK)
        await expect(*([(scene.world, each, port) for each in scene.nodes] for port in (OPEN, CLOSED)))
    assert [each.confirmed for each in scene.hosts().values()] == [confirmed, confirmed, forgotten]
    assert "snapshot" in scene.hosts()["node3"].reason
