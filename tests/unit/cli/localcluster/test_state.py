"""State files of local clusters, and the processes that they name."""

import os
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from cilia.cli.commands.cli import main
from cilia.cli.localcluster import discovery as local_clusters
from cilia.cli.localcluster import layout, procfs, state
from cilia.cli.localcluster.discovery import DamagedStateFile, NoSuchCluster, find_cluster
from cilia.cli.localcluster.procfs import cluster_env_marker, is_running, marked_pids, start_time
from cilia.cli.localcluster.state import ClusterState, StartedProcess, UnderlayNode, load_state, names_on_disk
from cilia.contracts.ids import NodeName
from cilia.runtime.files.formats import FORMAT_VERSION, UnsupportedFormat
from laboratory.wait import block_until

ONE = ClusterState(
    "one",
    "nats://172.31.0.1:4222",
    "cilia-one.hub",
    "172.31.0.1:2379",
    (UnderlayNode(NodeName("node1"), "172.31.0.11"),),
)


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for module in (local_clusters, state):
        monkeypatch.setattr(module, "STATE_DIRECTORY", tmp_path)
    return tmp_path


def test_local_cluster_state_round_trips_through_file(directory: Path) -> None:
    ONE.save()
    assert load_state("one") == ONE
    changed = msgspec.structs.replace(ONE, processes={"etcd": StartedProcess(("etcd",), "cilia-one.hub", 7, 8)})
    changed.save()
    assert load_state("one") == changed
    assert [path.name for path in (directory / "one").iterdir()] == ["cluster.json"], "no draft is left"


def test_cli_finds_saved_local_cluster(directory: Path) -> None:
    ONE.save()
    found = find_cluster("one")
    assert (found.name, found.nats, found.hub) == (ONE.name, ONE.nats, ONE.hub)


def test_directory_without_state_file_is_not_listed_as_local_cluster(directory: Path) -> None:
    (directory / "begun").mkdir()
    ONE.save()
    assert names_on_disk() == ("begun", "one")
    with pytest.raises(NoSuchCluster, match="local clusters: one"):
        load_state("begun")


def write_state_file(directory: Path, content: bytes) -> Path:
    (directory / "one").mkdir()
    (directory / "one/cluster.json").write_bytes(content)
    return directory / "one/cluster.json"


def test_local_cluster_state_file_v1_is_upgraded_on_save(directory: Path) -> None:
    fields = {"name": "one", "nats": ONE.nats, "etcd": ONE.etcd, "nodes": ONE.nodes, "processes": {}}
    file = write_state_file(directory, msgspec.json.encode(fields))
    assert (load_state("one"), find_cluster("one").hub) == (ONE, ONE.layout.hub)
    load_state("one").save()
    assert msgspec.json.decode(file.read_bytes())["format_version"] == FORMAT_VERSION


def test_local_cluster_state_file_from_newer_release_is_rejected(directory: Path) -> None:
    file = write_state_file(directory, b'{"format_version": 99}')
    with pytest.raises(UnsupportedFormat, match=f"{file} has format version 99"):
        find_cluster("one")


@pytest.mark.parametrize("content", [b"", b"[]", b'{"name": "one"}', b'{"name": "\xff"}'])
def test_corrupt_local_cluster_state_file_error_gives_cleanup_command(directory: Path, content: bytes) -> None:
    file = write_state_file(directory, content)
    with pytest.raises(DamagedStateFile, match=f"{file} is damaged: .*cilia cluster down --name one"):
        load_state("one")


@pytest.mark.parametrize(("content", "is_removed"), [(b"{", True), (b'{"format_version": 99}', False)])
def test_cluster_down_command_removes_corrupt_cluster_but_not_one_of_newer_release(
    directory: Path, monkeypatch: pytest.MonkeyPatch, content: bytes, is_removed: bool
) -> None:
    monkeypatch.setattr(layout, "PINS", directory / "pins")
    file = directory / f"state-{os.getpid()}" / "cluster.json"
    file.parent.mkdir()
    file.write_bytes(content)
    assert main(["cluster", "down", "--name", file.parent.name]) == int(not is_removed)
    assert file.exists() != is_removed


def started(pid: int) -> StartedProcess:
    return StartedProcess((), "", pid, start_time(pid) or 0)


def test_process_is_identified_by_pid_and_start_time() -> None:
    own = started(os.getpid())
    assert is_running(own)
    later = msgspec.structs.replace(own, started=own.started + 1)
    assert not is_running(later), "another process with its number"


def test_zombie_process_counts_as_not_running() -> None:
    ended = subprocess.Popen([sys.executable, "-c", ""])
    record = started(ended.pid)
    block_until(lambda: not is_running(record))
    assert start_time(ended.pid) is None
    ended.wait()
    assert start_time(ended.pid) is None


def test_process_counts_as_running_until_its_last_thread_has_ended() -> None:
    script = (
        "import ctypes, os, threading;"
        "threading.Thread(target=lambda: (os.read(0, 1), os._exit(0))).start();"
        "ctypes.CDLL(None).pthread_exit(0)"
    )
    with subprocess.Popen([sys.executable, "-c", script], stdin=subprocess.PIPE) as process:
        record = started(process.pid)
        block_until(lambda: ") Z " in Path(f"/proc/{process.pid}/stat").read_text())
        assert is_running(record)
        process.stdin.close()
        block_until(lambda: not is_running(record))


def test_proc_stat_parsing_handles_unusual_process_name(tmp_path: Path) -> None:
    script = tmp_path / "a) R 1 2"
    script.write_text("#!/bin/sh\nsleep 60\n")
    script.chmod(0o755)
    odd = subprocess.Popen([script])
    try:
        assert (start_time(odd.pid) or 0) >= (start_time(os.getpid()) or 0)
    finally:
        odd.kill()
        odd.wait()


def test_local_cluster_processes_are_found_by_environment_variable() -> None:
    command = [sys.executable, "-c", "print(flush=True); input()"]
    environment = os.environ | cluster_env_marker("marked-one")
    marked = subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    try:
        assert marked.stdout is not None
        marked.stdout.readline()
        assert marked_pids("marked-one") == {marked.pid}
        assert marked_pids("marked") == set(), "a name that begins like it is another's"
    finally:
        marked.communicate()
    assert procfs.marked_pids("marked-one") == set()
