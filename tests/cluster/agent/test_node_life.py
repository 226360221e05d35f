"""Tests how an agent treats its saved state after a reboot, or when the node's name has changed."""

import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.cluster.agent.node import Node, command, until
from tests.cluster.agent.test_agent import answered, devices, listed, ping

pytestmark = pytest.mark.cluster


def date_back(state: Path) -> None:
    """Have a node's records be of a former boot."""
    for record in state.glob("endpoints/*"):
        fields = json.loads(record.read_bytes())
        assert fields["boot"]
        record.write_text(json.dumps(fields | {"boot": "the former one"}))


def reboot(node: Node, *pods: dict[str, Any]) -> None:
    """Take from a node what a boot takes: processes, namespaces, devices and pins."""
    node.kill()
    for pod in pods:
        command(f"ip netns del {pod['netns'].rpartition('/')[2]}")
    for device in set(devices()) - {"lo"}:
        subprocess.run(["ip", "link", "del", device], check=False, capture_output=True)  # its peer goes with it
    shutil.rmtree(node.pins)
    date_back(node.directory / "state")


async def test_reboot_removes_old_pods_and_frees_their_addresses(node: Node) -> None:
    await node.start()
    former = [await node.add_pod("web", app="web"), await node.add_pod("db", app="db")]
    reboot(node, *former)
    path = former[0]["netns"]
    command(f"ip netns add {path.rpartition('/')[2]}")  # somebody else's, under the same path
    await node.start()
    await until(lambda: listed(node), gone=True)
    assert not node.owners.rows
    assert (await node.call("map-get", name="cilia_endpoints"))["entries"] == []
    inside = subprocess.run(["nsenter", f"--net={path}", "ip", "link"], capture_output=True, check=True)
    assert b"eth0" not in inside.stdout
    web, db = await node.add_pod("web", app="web"), await node.add_pod("db", app="db")
    assert answered(ping(web, db, "-c3", "-i0.05", "-W1")) == 3
    assert len(node.owners.rows) == 2


async def test_agent_with_different_node_name_exits_before_changing_kernel(node: Node) -> None:
    await node.start()
    web, db = await node.add_pod("web"), await node.add_pod("db")
    node.kill()
    before, rows = devices(), dict(node.owners.rows)
    pins = node.pins.with_name(f"{node.pins.name}-renamed")
    try:
        said = node.refused(node="node2", pin_directory=pins)
        assert "has the state of node 'node1' of cluster 'test', but this agent is node 'node2'" in said
        assert not list(pins.iterdir())
    finally:
        shutil.rmtree(pins, ignore_errors=True)
    assert (devices(), node.owners.rows) == (before, rows)
    assert answered(ping(web, db, "-c3", "-i0.05", "-W1")) == 3
    await node.start()
    assert [pod["state"] for pod in await listed(node)] == ["ready", "ready"]
