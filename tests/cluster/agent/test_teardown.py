"""Tests that teardown removes all of an agent's state from a node, and that a normal exit
keeps it.
"""

import subprocess
import sys
from pathlib import Path

import pytest

from laboratory.command_line import cilia
from laboratory.wait import wait_until
from services.agent.features.node_health.link import HEALTH_DEVICE
from tests.cluster.agent.node import Node, command
from tests.cluster.agent.test_agent import devices
from tests.cluster.agent.test_routes import A, publish, routes, row

pytestmark = pytest.mark.cluster
ROOT = Path(__file__).parents[3]


def tear_down(node: Node) -> "subprocess.CompletedProcess[str]":
    flags = ["--node", "node1", "--cluster", "test", "--ipv4", "192.0.2.1", "--socket", str(node.socket)]
    flags += ["--pin-directory", str(node.pins), "--state-directory", str(node.directory / "state")]
    return subprocess.run(
        [sys.executable, "-m", "services.agent.programs.teardown", *flags],
        cwd=ROOT,
        capture_output=True,
        text=True,
        check=False,
    )


async def test_node_teardown_removes_only_agent_state(node: Node) -> None:
    await node.start(health_endpoint="true")
    await wait_until(lambda: HEALTH_DEVICE in devices())
    before = set(devices()) - {HEALTH_DEVICE}
    await node.add_pod("web")
    publish(node, row(A, "192.0.2.2", "10.80.0.0/24"))
    await wait_until(lambda: len(routes()) == 1)
    command("ip link add mine type veth peer name other")
    node.stop()
    assert {"cilia_host", "cilia_vxlan"} <= before <= set(devices()), "it all outlives the agent"
    assert len(routes()) == 1
    done = tear_down(node)
    assert done.returncode == 0, done.stderr
    assert sorted(devices()) == ["lo", "mine", "other"]
    assert routes() == {}
    assert not node.pins.exists()
    assert not list((node.directory / "state").iterdir()), "another node may have the directory"
    assert tear_down(node).returncode == 0, "what is gone already is fine"


async def test_node_teardown_is_refused_while_the_agent_runs(node: Node) -> None:
    await node.start()
    before = set(devices())
    done = tear_down(node)
    assert done.returncode == 1
    assert f"is using {node.directory / 'state'}; stop it first" in done.stderr
    assert set(devices()) == before


async def test_cleanup_command_needs_confirmation_and_stopped_agent(node: Node) -> None:
    settings = {
        "node": "node1",
        "cluster": "test",
        "ipv4": "192.0.2.1",
        "socket": node.socket,
        "pin_directory": node.pins,
    }
    settings["state_directory"] = node.directory / "state"
    config = node.directory / "agent.toml"
    config.write_text("".join(f'{name} = "{value}"\n' for name, value in settings.items()))
    await node.start()
    running = cilia("cleanup", "--config", str(config), "--yes")
    assert (running.returncode, "stop it first" in running.stderr) == (1, True)
    node.stop()
    asked = cilia("cleanup", "--config", str(config), text="yes\n")
    assert (asked.returncode, "--yes" in asked.stderr) == (2, True), "a script has to say so"
    assert node.pins.exists()
    assert cilia("cleanup", "--config", str(config), "--yes").returncode == 0
    assert not node.pins.exists()
    assert cilia("cleanup", "--config", "/no/such.toml", "--yes").returncode == 2
