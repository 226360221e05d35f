"""Flags, variables and files reach the right components, and mistakes are named."""

import shlex

import pytest

from cilia.runtime.errors import Failure
from services.control_plane.settings import REQUIRED, read_plan
from tools.tree import ROOT


def configs(flags, **environment):
    return {each.name: each.config for each in read_plan(shlex.split(flags), environment).components}


def test_documented_control_plane_command_gives_each_component_own_certificate():
    command = (
        (ROOT / "docs/operations/sizing.md").read_text().partition("```sh\ncilia-control-plane")[2].partition("```")[0]
    )
    found = configs(command.replace("\\\n", ""))
    assert [str(each.etcd.tls) for each in found.values()] == [f"/etc/cilia/pki/{name}" for name in REQUIRED]
    assert found["ipam"].pools == ("default=10.200.0.0/16/26",)
    assert not any(each.telemetry.listen for each in found.values())


@pytest.mark.parametrize("count", range(5))
def test_higher_priority_config_source_overrides_lower(tmp_path, count):
    (tmp_path / "ipam.toml").write_text("concurrency = 1")
    names = ["CILIA_CONCURRENCY", "CILIA_IPAM__CONCURRENCY", "--concurrency", "--ipam.concurrency"][:count]
    given = [(name, str(value)) for value, name in enumerate(names, 2)]
    flags = f"--components ipam --config {tmp_path}/{{component}}.toml " + " ".join(map("=".join, given[:1:-1]))
    config = configs(flags, **dict(given[:2]))["ipam"]
    assert config.concurrency == count + 1
    assert config.sources.by_setting["concurrency"].endswith(names[-1] if names else "ipam.toml")


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--components agent", "'agent'.*no such component"),
        ("--components=", "no such component"),
        ("--components ipam,ipam", "listed twice"),
        ("--ipam.pols x", "ipam has no such setting.*--ipam.pools"),
        ("--routing native", "--routing: not a setting of ipam"),
        ("--mesh.listen x", "add it to --components"),
        ("--policy.concurrency many", "policy: setting 'concurrency' = 'many' .flag --policy.concurrency"),
        ("--policy.config /missing.toml", "policy: .*/missing.toml"),
        ("--cluster --replica a", "--cluster: expected a value"),
        ("ipam", "expected a flag"),
        ("--telemetry-listen 127.0.0.1:1 --ipam.telemetry-listen 127.0.0.1:1", "ipam and the process"),
    ],
)
def test_invalid_control_plane_setting_is_named_in_error(flags, message):
    with pytest.raises(Failure, match=message) as refusal:
        configs(flags)
    assert refusal.value.exit_code == 2


@pytest.mark.parametrize(("flag", "expected"), [("--help", "--components"), ("--ipam.help", "--pools")])
def test_control_plane_help_lists_the_settings(flag, expected, capsys):
    with pytest.raises(SystemExit, match="0"):
        configs(flag)
    assert expected in capsys.readouterr().out
