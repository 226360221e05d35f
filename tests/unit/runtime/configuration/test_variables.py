"""Unknown ``CILIA_*`` variables get a warning, and the list of known ones is complete."""

import re
from pathlib import Path

import pytest
from msgspec import Struct

from cilia.cli.commands.cli import main
from cilia.runtime.configuration.config import settings_of
from cilia.runtime.configuration.variables import KNOWN_VARIABLES, SETTINGS, describe_unknown_variables
from cilia.runtime.diagnostics.logs import LogConfig
from cilia.runtime.process.lifecycle import run_service
from tools.reference import variables
from tools.reference.settings import find_components

ROOT = Path(__file__).parents[4]


class Config(Struct, frozen=True):
    log: LogConfig = LogConfig()


def test_known_environment_variable_list_matches_settings_of_all_components():
    assert {setting.variable for each in find_components().values() for setting in settings_of(each)} == SETTINGS
    assert variables.FILE.read_text() == variables.render(), "run 'make reference'"


def test_cli_and_docker_compose_environment_variables_are_recognised():
    files = (*(ROOT / "cilia/cli/commands").rglob("*.py"), ROOT / "compose.yaml")
    assert {
        name for path in files for name in re.findall(r"CILIA_[A-Z0-9_]*[A-Z0-9]\b", path.read_text())
    } <= KNOWN_VARIABLES


def test_unknown_environment_variable_warning_omits_the_value():
    environment = {"CILIA_ETCD_PASWORD": "secret", "CILIA_POOLS": "x", "CILIA_PKI": "x", "HOME": "/"}
    assert [*describe_unknown_variables(environment)] == [
        "the environment variable CILIA_ETCD_PASWORD is unknown and has no effect; did you mean CILIA_ETCD_PASSWORD?"
    ]


def test_component_starts_with_warning_about_unknown_environment_variable(monkeypatch, caplog):
    async def run(_):
        pass

    monkeypatch.setenv("CILIA_NATS_TSL", "/tls")
    monkeypatch.setattr("cilia.runtime.process.lifecycle.open_logs", lambda *_: None)
    monkeypatch.setattr("cilia.runtime.process.lifecycle.limit_gc_stalls", lambda: None)
    with pytest.raises(SystemExit, match="0"):
        run_service("test", Config, run, [])
    assert "CILIA_NATS_TSL is unknown" in caplog.text


def test_cli_warns_of_unknown_environment_variable(monkeypatch, capsys):
    monkeypatch.setenv("CILIA_CLUSTR", "west")
    monkeypatch.setattr("cilia.cli.commands.cli.signal.signal", lambda *_: None)
    monkeypatch.setattr("cilia.cli.commands.cli.escape_terminal_output", lambda: None)
    assert main(["policy", "validate", "-R", "-f", str(ROOT / "examples" / "shop")]) == 0
    assert "CILIA_CLUSTR is unknown and has no effect; did you mean CILIA_CLUSTER?" in capsys.readouterr().err
