"""With ``singleProcess``, each component gets the settings that it has in its own Deployment."""

from importlib import import_module
from pathlib import Path

import pytest

from cilia.runtime.configuration.config import load, settings_of
from services.control_plane.settings import read_plan
from tests.kubernetes.installation.chart import containers, environment, render, values
from tests.kubernetes.installation.test_chart import EVERYTHING

OVERRIDES = values(
    hostFirewall={"enabled": True},
    envoy={"httpNormalizePath": False},
    settings={"service_algorithm": "maglev", "concurrency": 5},
    services={
        "hubble": {"enabled": True, "settings": {"api_tls": "", "api_listen": "127.0.0.1:4245"}},
        "ipam": {"settings": {"concurrency": 2_000_000}},
    },
)


@pytest.mark.parametrize(
    "given",
    [values(), EVERYTHING, OVERRIDES],
    ids=["usual", "everything", "overrides"],
)
def test_single_process_mode_has_same_settings_as_separate_deployments(apiserver, given):
    separate, single = (render(apiserver, given | {"singleProcess": {"enabled": each}}) for each in (False, True))
    variables = {name: environment(each, "a", "192.0.2.1") for name, _, each in containers(separate | single)}
    components = read_plan((), variables["control-plane/control-plane"]).components
    replaced = {name for name in separate.keys() - single.keys() if name.startswith("Deployment/")}
    assert replaced == {f"Deployment/cilia-{each.name}" for each in components}
    for each in components:
        alone = load(import_module(f"services.{each.name}.config").Config, (), variables[f"{each.name}/{each.name}"])
        for setting in settings_of(type(alone)):
            expected = setting.read(alone)
            expected = Path("/tls", each.name) if str(expected) == "/tls" else expected
            assert str(setting.read(each.config)) == str(expected), (each.name, setting.name)
    if relay := single.get("Service/hubble-relay"):
        assert relay["spec"]["selector"] == single["Deployment/cilia-control-plane"]["spec"]["selector"]["matchLabels"]
