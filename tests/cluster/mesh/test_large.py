"""Tests that an agent in a large mesh subscribes to a remote cluster only when traffic needs it."""

import pytest

from cilia.cli.localcluster.mesh import disconnect
from cilia.contracts.agent import AgentStatus
from cilia.contracts.mesh import REMOTE_NODES
from cilia.contracts.messages import Empty
from laboratory.balancing.clients import SILENCE_SECONDS, outcome
from laboratory.wait import block_until
from tests.cluster.mesh.stage import MeshFixture, Site
from tests.cluster.mesh.traffic import ways

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


def remote_nodes_heard(site: Site) -> int:
    status = site.cluster.agent_call("node2", "status", Empty(), AgentStatus)
    return sum(table.rows for table in status.tables if table.name == REMOTE_NODES.name)


def test_agent_subscribes_to_remote_cluster_on_first_traffic(stage: MeshFixture) -> None:
    """With native routing it hears all, whatever their number."""
    a, b, c = stage
    for other in a.others:
        disconnect(a.cluster, other.cluster)
    block_until(lambda: not remote_nodes_heard(a))
    a.cluster.restart("agent/node2", settings={"mesh-nodes": "0"})
    stage.mesh.connect_all()
    is_lazy = stage.routing == "overlay"
    for heard, (source, target) in zip((0, 2), ((a.client, b.web), (c.web, a.client)), strict=True):
        block_until(lambda: remote_nodes_heard(a) == (heard if is_lazy else 4))  # noqa: B023
        for way in ways(source, target.addresses):
            block_until(lambda: outcome(*way, seconds=SILENCE_SECONDS) == target.name)  # noqa: B023
    stage.converge()
    a.cluster.restart("agent/node2")
    stage.converge()
