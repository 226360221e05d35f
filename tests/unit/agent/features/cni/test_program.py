"""The compiled plugin, with an agent that is dead or hangs."""

import json
import socket
import subprocess
from pathlib import Path

from services.agent.features.cni.installation import PROGRAM
from tests.unit.agent.features.cni.calls import environment_of


def call(command: str, agent: Path) -> tuple[int, bytes]:
    """Run the plugin, and return its exit status and its output."""
    configuration = json.dumps({"cniVersion": "1.1.0", "name": "cilia", "socket": str(agent)}).encode()
    ended = subprocess.run(
        [PROGRAM], env=environment_of(command, "one"), input=configuration, capture_output=True, timeout=10, check=False
    )
    return ended.returncode, ended.stdout


def test_cni_status_succeeds_and_add_fails_without_an_agent(tmp_path: Path) -> None:
    assert call("STATUS", tmp_path / "cni") == (0, b"")
    status, output = call("ADD", tmp_path / "cni")
    error = json.loads(output)
    assert (status, error["code"], error["msg"]) == (
        1,
        11,
        "cilia-agent on this node is not running, or does not respond",
    )


def test_cni_status_does_not_wait_for_an_agent_that_hangs(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as agent:
        agent.bind(str(tmp_path / "cni"))
        agent.listen()
        assert call("STATUS", tmp_path / "cni") == (0, b"")
