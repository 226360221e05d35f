"""Commands that choose their cluster outside a session follow the same option and variable."""

from argparse import Namespace
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from cilia.cli.commands.kubernetes.choice import cluster_options
from tests.unit.cli.commands.fake_cluster import UNAVAILABLE, FakeCluster


@pytest.mark.parametrize(
    ("variable", "option", "code"),
    [("", "", 0), ("west", "", 2), ("", "--cluster west", 2), ("west", "--cluster east", 0)],
)
def test_cilia_cleanup_runs_only_if_selected_cluster_matches_agent_config(
    cluster: FakeCluster, tmp_path: Path, variable: str, option: str, code: int
) -> None:
    teardown = Mock(return_value=Mock(returncode=0))
    cluster.monkeypatch.setattr("cilia.cli.commands.admin.cleanup.subprocess.run", teardown)
    cluster.monkeypatch.setenv("CILIA_CLUSTER", variable)
    (config := tmp_path / "agent.toml").write_text('cluster = "east"')
    run = cluster.run("cleanup", "--yes", "--config", str(config), *option.split())
    assert (run.code, teardown.called) == (code, not code)


def test_sysdump_with_nats_flag_takes_cluster_from_environment(cluster: FakeCluster, tmp_path: Path) -> None:
    collect = AsyncMock()
    cluster.monkeypatch.setattr("cilia.cli.commands.sysdump.collect_machine", collect)
    cluster.monkeypatch.setattr("cilia.cli.commands.sysdump.open_session", Mock(side_effect=UNAVAILABLE))
    cluster.monkeypatch.setenv("CILIA_CLUSTER", "west")
    cluster.monkeypatch.chdir(tmp_path)
    cluster.run("sysdump", "--nats", "nats://bus.invalid")
    assert collect.call_args.args[0] == "west"


def test_suggested_cli_command_repeats_given_options_except_password() -> None:
    options = cluster_options(Namespace(cluster="west", nats="nats://ann:secret@a,nats://b", tls="pki/ann"))
    assert " ".join(options) == "--cluster west --nats nats://a,nats://b --tls pki/ann"
