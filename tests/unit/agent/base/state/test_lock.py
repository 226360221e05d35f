"""Tests that a second agent on a node is refused, with an error that identifies the first."""

import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from cilia.contracts.ids import NodeName
from cilia.runtime.files.formats import FORMAT_VERSION, UnsupportedFormat, check_json_format
from services.agent.base import state as module
from services.agent.base.config import Config
from services.agent.base.errors import AgentAlreadyRunning, CannotStart
from services.agent.base.state import FORMAT_LINK, check_pin_format, lock_node

HOLDER = """
import sys
from services.agent.base import state as lock
from services.agent.base.config import Config
lock.ensure_bpffs = lambda: None
state, pins, socket = sys.argv[1:]
with lock.lock_node(Config(node="node1", ipv4="192.0.2.1", state_directory=state, pin_directory=pins, socket=socket)):
    print("locked", flush=True)
    sys.stdin.read()
"""


@pytest.fixture(autouse=True)
def no_bpffs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "ensure_bpffs", lambda: None)


def config(state: Path, pins: Path, socket: Path) -> Config:
    return Config(
        node=NodeName("node1"),
        ipv4="192.0.2.1",
        state_directory=str(state),
        pin_directory=str(pins),
        socket=str(socket),
    )


@contextmanager
def holder(directory: Path) -> Iterator["subprocess.Popen[str]"]:
    """Run another process that has the lock of a node in ``directory``."""
    paths = [str(directory / name) for name in ("state", "pins", "agent.sock")]
    command = [sys.executable, "-c", HOLDER, *paths]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == "locked\n"
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize("shared", ["state", "pins"])
def test_second_agent_on_node_fails_with_error_naming_lock_holder(tmp_path: Path, shared: str) -> None:
    own = {name: tmp_path / f"other-{name}" for name in ("state", "pins")} | {shared: tmp_path / shared}
    with holder(tmp_path) as first:
        first.send_signal(signal.SIGSTOP)  # one that hangs has it, too: it may go on
        with pytest.raises(AgentAlreadyRunning, match=f"process {first.pid}.* is using .*{shared}") as refused:
            lock_node(config(own["state"], own["pins"], tmp_path / "other.sock")).__enter__()
        assert refused.value.pid == first.pid


def test_agent_lock_is_released_when_process_is_killed(tmp_path: Path) -> None:
    with holder(tmp_path) as first:
        first.kill()
        first.wait()
        with lock_node(config(tmp_path / "state", tmp_path / "pins", tmp_path / "agent.sock")):
            pass


def test_agent_that_fails_to_get_all_locks_releases_those_it_took(tmp_path: Path) -> None:
    with holder(tmp_path), pytest.raises(AgentAlreadyRunning):
        lock_node(config(tmp_path / "other", tmp_path / "pins", tmp_path / "agent.sock")).__enter__()
    for _ in range(2):
        with lock_node(config(tmp_path / "other", tmp_path / "pins", tmp_path / "agent.sock")):
            pass


def test_unusable_agent_directory_error_includes_path(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(CannotStart, match="file"):
        lock_node(config(tmp_path / "file" / "state", tmp_path / "pins", tmp_path / "agent.sock")).__enter__()


def test_agent_directories_of_an_earlier_release_get_the_current_format_version(tmp_path: Path) -> None:
    state, pins = tmp_path / "state", tmp_path / "pins"
    state.mkdir()
    (state / "node.json").write_text('{"cluster":"local","node":"node1"}')
    (state / "lease").write_text("1f\n")
    with lock_node(config(state, pins, tmp_path / "agent.sock")):
        assert check_pin_format(pins) == FORMAT_VERSION
        assert check_json_format("state", (state / "node.json").read_bytes()) == FORMAT_VERSION
        assert not (state / "lease").exists()


@pytest.mark.parametrize("newer", ["state", "pins"])
def test_agent_rejects_directory_of_newer_format_without_modifying_it(tmp_path: Path, newer: str) -> None:
    state, pins = tmp_path / "state", tmp_path / "pins"
    for directory in (state, pins):
        directory.mkdir()
    if newer == "state":
        (state / "node.json").write_text('{"format_version":99,"owner":{}}')
    else:
        (pins / FORMAT_LINK).symlink_to("99")
    before = {path: path.lstat().st_mtime_ns for path in tmp_path.rglob("*")}
    with pytest.raises(UnsupportedFormat, match=f"directory {tmp_path / newer} has format version 99"):
        lock_node(config(state, pins, tmp_path / "agent.sock")).__enter__()
    assert {path: path.lstat().st_mtime_ns for path in tmp_path.rglob("*")} == before
