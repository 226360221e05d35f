"""Tests that the CNI network becomes ready once pods can be connected, and stays ready in
outages.
"""

from pathlib import Path

import pytest

from cilia.cli.localcluster.agent_client import AgentUnreachable
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.contracts.agent import AgentStatus, LoopName
from cilia.contracts.messages import Empty
from laboratory.runtimes.plugin import Plugin
from laboratory.wait import wait_until
from tests.cluster.cni.conftest import NODE

pytestmark = pytest.mark.cluster


def is_ready(plugin: Plugin) -> bool:
    """Return true if STATUS succeeds, which containerd 2 requires of a Ready Node."""
    return plugin.call("STATUS", configuration={"cniVersion": "1.1.0"}) == (0, b"")


async def test_cni_config_is_installed_once_ipam_responds_and_outlives_agent(
    cluster: LocalCluster, plugin: Plugin, tmp_path: Path
) -> None:
    file = tmp_path / "net.d/05-cilia.conflist"
    settings = {"cni-configuration": str(file), "cni-programs": str(tmp_path / "bin")}

    def has_failed_to_register() -> bool:
        try:
            loops = cluster.agent_call(NODE, "status", Empty(), AgentStatus).loops
        except AgentUnreachable:
            return False
        return any(loop.name == LoopName.REGISTRATION and "unavailable" in loop.last_error for loop in loops)

    cluster.freeze("service/ipam-1")
    try:
        cluster.kill(f"agent/{NODE}")
        cluster.start(f"agent/{NODE}", wait=False, settings=settings)
        await wait_until(has_failed_to_register)
        assert not file.exists()
    finally:
        cluster.thaw("service/ipam-1")
    await wait_until(file.exists)
    assert is_ready(plugin)
    cluster.kill(f"agent/{NODE}")
    assert file.exists()
    assert is_ready(plugin)
