"""Settings, flags, JSON fields and Python names of earlier releases keep their meaning."""

import json
import subprocess
import sys
from importlib import import_module
from pkgutil import resolve_name

import msgspec
import pytest

from cilia.aliases import ALIASES, MODULES
from cilia.client.data import as_data
from cilia.commands.cli import build_parser
from cilia.configuration.config import load
from cilia.contracts import explanations, identities, messages
from cilia.errors import BadConfig
from services.agent.config import Config as AgentConfig
from services.ipam.config import Config as IpamConfig

NODE = ["--node", "n", "--ipv4", "192.0.2.1"]


def test_old_setting_names_work_in_config_file_environment_and_flags(tmp_path):
    (tmp_path / "agent.toml").write_text("flows = true\n[maps]\nunmasqueraded = 99\n")
    environment = {"CILIA_CONFIG": str(tmp_path / "agent.toml"), "CILIA_AUDIT_SECONDS": "7"}
    config = load(AgentConfig, [*NODE, "--routes-repair-seconds", "8"], environment)
    assert (config.maps.non_masquerade, config.drift_seconds, config.routes_refresh_seconds) == (99, 7, 8)
    assert config.flows
    assert config.sources.by_setting["drift_seconds"] == "environment CILIA_AUDIT_SECONDS"
    assert load(IpamConfig, ["--lease-seconds", "9"], {}).stale_seconds == 9


def test_flag_overrides_environment_variable_when_either_uses_old_setting_name():
    assert load(IpamConfig, ["--lease-seconds", "9"], {"CILIA_STALE_SECONDS": "5"}).stale_seconds == 9
    assert load(IpamConfig, ["--stale-seconds", "9"], {"CILIA_LEASE_SECONDS": "5"}).stale_seconds == 9


def test_old_and_new_setting_names_in_one_source_must_agree():
    assert load(IpamConfig, ["--lease-seconds", "9", "--stale-seconds", "9"], {}).stale_seconds == 9
    with pytest.raises(BadConfig, match=r"'lease_seconds' = '9'.*old name of stale_seconds, which is set to '5'"):
        load(IpamConfig, ["--lease-seconds", "9", "--stale-seconds", "5"], {})


def test_cluster_up_command_accepts_world_flag_as_alias_for_external_host_flag():
    assert build_parser(["cluster"]).parse_args(["cluster", "up", "--world"]).external_host


def test_json_output_has_timestamps_as_both_text_and_nanoseconds():
    data = as_data(msgspec.defstruct("Row", [("applied_ns", int)])(1_000_000_001))
    assert data == {"applied": "1970-01-01T00:00:01.000000001Z", "applied_ns": 1_000_000_001}


def test_policy_explain_nats_response_keeps_fields_of_older_releases():
    mismatch = explanations.Mismatch(explanations.Criterion.PEER, explanations.MismatchKind.LABEL, "a", "b")
    side = explanations.Side(
        "ingress", "shop/db", False, "default-deny", nearest=(explanations.NearRule("p", "r", (mismatch,)),)
    )
    sent = json.loads(msgspec.json.encode(msgspec.structs.replace(side, suggestion="yaml")))
    assert sent["remedy"] == "yaml"
    assert sent["nearest"][0]["mismatches"][0].items() >= {"end": "peer", "what": "label"}.items()


@pytest.mark.parametrize("module", ALIASES)
def test_old_python_names_alias_current_objects(module):
    for name, place in ALIASES[module].items():
        assert getattr(import_module(module), name) is resolve_name(place)


@pytest.mark.parametrize(("old", "current"), MODULES.items())
def test_each_old_module_path_imports_the_current_module(old, current):
    assert import_module(old) is import_module(current)
    assert import_module(old).__spec__.name == current


@pytest.mark.parametrize(
    "program",
    [
        "import cilia.config; cilia.config.load",
        "from cilia import config; config.load",
        "from cilia.config import load",
        "from cilia.kvstore.witnesses import Witnesses",
        "from cilia.commands.output import name_some",
    ],
)
def test_old_module_path_works_with_every_import_syntax_in_fresh_process(program):
    assert subprocess.run([sys.executable, "-W", "error", "-c", program], check=False).returncode == 0


def test_compatibility_aliases_do_not_resolve_python_name_that_never_existed():
    with pytest.raises(AttributeError, match="has no attribute 'Nothing'"):
        _ = messages.Nothing


def test_legacy_identity_range_constants_keep_their_released_values():
    assert (identities.CLUSTER_ID_SHIFT, identities.LAST_ALLOCATED) == (16, 65_535)
    assert identities.cluster_range(1) == range(65_792, 131_072)
