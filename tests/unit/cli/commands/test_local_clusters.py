"""Local clusters are found by their state files, and selected in the same way by all commands."""

from pathlib import Path

import msgspec
import pytest

from cilia.cli.commands.admin import pki
from cilia.cli.commands.cli import build_parser
from cilia.cli.localcluster import discovery as local_clusters
from cilia.cli.localcluster.cluster import LocalCluster
from cilia.cli.localcluster.discovery import (
    AmbiguousCluster,
    BadClusterName,
    NoSuchCluster,
    cluster_names,
    find_cluster,
)
from cilia.runtime.errors import BadInput


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(local_clusters, "STATE_DIRECTORY", tmp_path)
    monkeypatch.delenv("CILIA_CLUSTER", raising=False)
    return tmp_path


def write(directory: Path, name: str) -> None:
    (directory / name).mkdir()
    state = {"name": name, "nats": "nats://172.31.0.1:4222", "hub": f"cilia-{name}.hub", "etcd": "172.31.0.1:2379"}
    (directory / name / "cluster.json").write_bytes(msgspec.json.encode(state))


def test_cli_defaults_to_local_cluster_when_exactly_one_exists(directory: Path) -> None:
    write(directory, "one")
    found = find_cluster(None)
    assert (found.name, found.nats, str(found.hub_path)) == (
        "one",
        "nats://172.31.0.1:4222",
        "/run/netns/cilia-one.hub",
    )


def test_cli_requires_cluster_name_when_several_local_clusters_exist(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(directory, "one")
    write(directory, "two")
    with pytest.raises(AmbiguousCluster, match="one, two"):
        find_cluster(None)
    monkeypatch.setenv("CILIA_CLUSTER", "two")
    assert find_cluster(None).name == "two"
    assert find_cluster("one").name == "one", "what is named on the command line goes first"


def test_unknown_cluster_error_lists_existing_clusters(directory: Path) -> None:
    with pytest.raises(NoSuchCluster, match="none is running; start one"):
        find_cluster(None)
    write(directory, "one")
    (directory / "begun").mkdir()
    with pytest.raises(NoSuchCluster, match=r"no cluster .two.; local clusters: one$"):
        find_cluster("two")
    assert cluster_names() == ("one",), "a directory without a state file is no cluster"


@pytest.mark.parametrize("name", ["../etc", "Upper", "-dash", "x" * 33, "a.b"])
def test_invalid_cluster_name_is_rejected(directory: Path, name: str) -> None:
    with pytest.raises(BadClusterName, match="lower case letters"):
        find_cluster(name)


@pytest.mark.parametrize("verb", ["up", "status", "down"])
@pytest.mark.parametrize(("options", "selected"), [([], "a"), (["--cluster", "b"], "b"), (["--name", "c"], "c")])
def test_cluster_commands_prefer_cluster_flag_to_environment_variable(monkeypatch, verb, options, selected):
    def record(name, **_):
        raise LookupError(name)

    monkeypatch.setattr(LocalCluster, "up", record)
    monkeypatch.setattr(LocalCluster, "open", record)
    monkeypatch.setenv("CILIA_CLUSTER", "a")
    arguments = build_parser(["cluster"]).parse_args(["cluster", verb, *options])
    with pytest.raises(LookupError, match=f"^{selected}$"):
        arguments.run(arguments)


def test_cluster_down_command_refuses_a_kubernetes_cluster(monkeypatch):
    monkeypatch.setenv("CILIA_CLUSTER", "k8s:production")
    arguments = build_parser(["cluster"]).parse_args(["cluster", "down"])
    with pytest.raises(BadInput, match="only local clusters"):
        arguments.run(arguments)


def test_pki_command_defaults_to_the_only_local_cluster(directory, monkeypatch):
    write(directory, "one")
    (directory / "one/pki").mkdir()
    monkeypatch.chdir(directory)
    assert pki._open_directory(build_parser(["pki"]).parse_args(["pki", "status"])).path == directory / "one/pki"
    assert pki._open_directory(build_parser(["pki"]).parse_args(["pki", "init"])).path == directory / "pki"


def test_backup_does_not_save_a_local_cluster_when_another_is_selected(directory):
    write(directory, "one")
    arguments = build_parser(["backup"]).parse_args(["backup", "--nats", "nats://127.0.0.1:1"])
    with pytest.raises(BadInput, match="--etcd"):
        arguments.run(arguments)
