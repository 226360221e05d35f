"""Readiness of the network: runtimes hear of it once a pod would be connected, and not before."""

from pathlib import Path

import pytest

from laboratory.cluster import LocalCluster
from laboratory.runtimes.plugin import Plugin
from laboratory.wait import wait_until
from tests.cluster.cni.conftest import NODE

pytestmark = pytest.mark.cluster


async def test_an_agent_without_ipam_installs_nothing_and_says_so(
    cluster: LocalCluster, plugin: Plugin, tmp_path: Path
) -> None:
    file = tmp_path / "net.d/05-cilia.conflist"

    def status() -> str:
        answer = plugin.call("STATUS", configuration={"cniVersion": "1.1.0"})
        return "ready" if answer.status == 0 else f"{answer.document['code']} {answer.document['msg']}"

    cluster.freeze("service/ipam-1")
    try:
        cluster.kill(f"agent/{NODE}")
        settings = {"cni-configuration": str(file), "cni-programs": str(tmp_path / "bin")}
        cluster.start(f"agent/{NODE}", wait=False, settings=settings)
        await wait_until(lambda: status().startswith("50 no new pods yet"))
        assert not file.exists()
    finally:
        cluster.thaw("service/ipam-1")
    await wait_until(file.exists)
    assert status() == "ready"
    cluster.kill(f"agent/{NODE}")
    assert file.exists()
