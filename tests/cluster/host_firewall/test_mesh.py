"""Host policies that deny by default, on all nodes of two connected clusters."""

import os
from contextlib import ExitStack
from functools import partial
from itertools import permutations

import pytest

from cilia.contracts.host_policy import HostState
from cilia.contracts.policies import POLICY_APPLY, ApplyPolicies
from laboratory.balancing.control import text_of
from laboratory.mesh import LocalMesh
from laboratory.traffic.echo_servers import echoing
from laboratory.wait import wait_while
from tests.cluster.encryption.nodes import print_logs
from tests.cluster.host_firewall.scene import CLOSED, OPEN, Scene, expect, host_policy, rule, run_in, wrong_verdicts
from tests.cluster.mesh.rules import pods

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]
FIREWALL = {"host-firewall": "true"}
MESH_PORT = 2378
"""On Kubernetes, the mesh component listens on a node. In a local cluster it has its own host."""


async def store(policy, session):
    await session.change(POLICY_APPLY, ApplyPolicies(text_of(policy), author=session.person))


@pytest.fixture(params=["overlay", "native"])
def scenes(request):
    """Two connected clusters. Each node admits only the other cluster's pods with app=friend."""
    names = [f"{name}-{os.getpid()}" for name in ("east", "west")]
    with ExitStack() as stack:
        agents = FIREWALL | {"routing": request.param}
        mesh = LocalMesh.up(
            names, nodes=1, agent_settings=agents, service_settings={"policy": FIREWALL}, connected=False
        )
        stack.callback(mesh.down)
        stack.callback(print_logs, *mesh.clusters)
        made = [*map(Scene, mesh.clusters)]
        for scene, other in zip(made, reversed(names), strict=True):
            run_in(scene.node, "sysctl", "-q", "net.ipv4.conf.all.rp_filter=1")
            policy = host_policy(ingress=[rule(OPEN, fromEndpoints=[pods("friend", other)])], egress=[{}])
            scene.services.run(partial(store, policy))
        mesh.connect_all()
        yield made


async def check_new_pods(near, far, age):
    """Check pods with new identities, which the far node knows only if the mesh works."""
    friend, stranger, local = (
        scene.cluster.pod("node1", "shop", f"{name}-{age}", {"app": app, "age": age})
        for scene, name, app in ((near, "friend", "friend"), (near, "stranger", "stranger"), (far, "local", "friend"))
    )
    async with echoing([far.node, local], tcp=(OPEN, CLOSED, MESH_PORT)):
        await wait_while(lambda: wrong_verdicts([(friend, far.node, OPEN)]))
        await expect(
            allowed=[(stranger, local, OPEN), (near.node, far.node, MESH_PORT)],
            denied=[(friend, far.node, CLOSED), (stranger, far.node, OPEN), (local, far.node, OPEN)],
        )


async def test_host_policies_keep_a_mesh_connected_and_tell_remote_pods_apart(scenes):
    east, west = scenes
    for each in scenes:
        await each.wait_for(HostState.CONFIRMED)
    await check_new_pods(east, west, "old")
    west.cluster.restart_gently(("nats", "service/mesh-1", "agent/node1"), print)
    for near, far in permutations(scenes):
        await check_new_pods(near, far, "new")
        await far.wait_for(HostState.CONFIRMED)
