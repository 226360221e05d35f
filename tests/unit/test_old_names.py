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


def test_old_settings_work_in_a_file_in_the_environment_and_as_flags(tmp_path):
    (tmp_path / "agent.toml").write_text("flows = true\n[maps]\nunmasqueraded = 99\n")
    environment = {"CILIA_CONFIG": str(tmp_path / "agent.toml"), "CILIA_AUDIT_SECONDS": "7"}
    config = load(AgentConfig, [*NODE, "--routes-repair-seconds", "8"], environment)
    assert (config.maps.non_masquerade, config.drift_seconds, config.routes_refresh_seconds) == (99, 7, 8)
    assert config.flows
    assert config.sources.by_setting["drift_seconds"] == "environment CILIA_AUDIT_SECONDS"
    assert load(IpamConfig, ["--lease-seconds", "9"], {}).stale_seconds == 9


def test_a_flag_overrides_the_environment_whichever_has_the_old_name():
    assert load(IpamConfig, ["--lease-seconds", "9"], {"CILIA_STALE_SECONDS": "5"}).stale_seconds == 9
    assert load(IpamConfig, ["--stale-seconds", "9"], {"CILIA_LEASE_SECONDS": "5"}).stale_seconds == 9


def test_both_names_in_one_place_must_agree():
    assert load(IpamConfig, ["--lease-seconds", "9", "--stale-seconds", "9"], {}).stale_seconds == 9
    with pytest.raises(BadConfig, match=r"'lease_seconds' = '9'.*old name of stale_seconds, which is set to '5'"):
        load(IpamConfig, ["--lease-seconds", "9", "--stale-seconds", "5"], {})


def test_cluster_up_takes_world_for_external_host():
    assert build_parser(["cluster"]).parse_args(["cluster", "up", "--world"]).external_host


def test_a_time_is_printed_as_text_and_as_nanoseconds():
    data = as_data(msgspec.defstruct("Row", [("applied_ns", int)])(1_000_000_001))
    assert data == {"applied": "1970-01-01T00:00:01.000000001Z", "applied_ns": 1_000_000_001}


def test_an_explanation_has_its_old_fields_on_the_bus():
    mismatch = explanations.Mismatch(explanations.Criterion.PEER, explanations.MismatchKind.LABEL, "a", "b")
    side = explanations.Side(
        "ingress", "shop/db", False, "default-deny", nearest=(explanations.NearRule("p", "r", (mismatch,)),)
    )
    sent = json.loads(msgspec.json.encode(msgspec.structs.replace(side, suggestion="yaml")))
    assert sent["remedy"] == "yaml"
    assert sent["nearest"][0]["mismatches"][0].items() >= {"end": "peer", "what": "label"}.items()


@pytest.mark.parametrize("module", ALIASES)
def test_each_old_python_name_is_the_current_object(module):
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
def test_every_form_of_import_finds_an_old_module_in_a_new_process(program):
    assert subprocess.run([sys.executable, "-W", "error", "-c", program], check=False).returncode == 0


def test_a_name_that_never_existed_is_still_an_error():
    with pytest.raises(AttributeError, match="has no attribute 'Nothing'"):
        _ = messages.Nothing


def test_the_old_identity_ranges_have_their_released_values():
    assert (identities.CLUSTER_ID_SHIFT, identities.LAST_ALLOCATED) == (16, 65_535)
    assert identities.cluster_range(1) == range(65_792, 131_072)
