"""Tests the chart's dynamic flow exports."""

import json

import pytest

from cilia.flows.hubble.dynamic_exports import find_exports, read_exports
from cilia.runtime.configuration.config import load
from laboratory.errors import CommandFailed
from laboratory.kubernetes.apiserver import ApiServer
from services.agent.base.config import Config
from tests.kubernetes.installation.chart import Json, containers, environment, render, values

EXPORT = {"name": "a: {{b}}", "filePath": "/var/log/a/b.log", "fileMaxSizeMb": 1 << 20, "end": "2030-01-01T00:00:00Z"}


def with_exports(apiserver: ApiServer, **dynamic: object) -> dict[str, Json]:
    given = {"enabled": True, "directories": ["/var/log/cilia", "/var/log/a", "/run/cilia/flows"], **dynamic}
    return render(apiserver, values(hubbleExport={"enabled": True, "dynamic": given}))


def test_agent_mounts_and_accepts_the_charts_dynamic_exports(apiserver: ApiServer) -> None:
    objects = with_exports(apiserver, content=[EXPORT])
    _, pod, agent = next(each for each in containers(objects) if each[0] == "agent/agent")
    config = load(Config, (), environment(agent, "a", "192.0.2.1")).hubble_export
    volumes = {each["name"]: each for each in pod["volumes"]}
    mounted = {each["mountPath"]: volumes[each["name"]] for each in agent["volumeMounts"]}
    assert len(mounted) == len(agent["volumeMounts"])
    assert all(mounted[each]["hostPath"]["path"] == each for each in ("/var/log/cilia", "/var/log/a"))
    directory, _, key = config.dynamic_file.rpartition("/")
    config_map = objects[f"ConfigMap/{mounted[directory]['configMap']['name']}"]
    (export,) = read_exports(find_exports(config_map["data"][key], key), directories=config.dynamic_directories)
    assert (export.name, export.max_size_mb, export.end_seconds) == (EXPORT["name"], 1 << 20, 1893456000)
    for each in (config_map, objects["DaemonSet/cilia-agent"]):
        apiserver.run("kubectl", "create", "--dry-run=server", "--validate=strict", "-f-", text=json.dumps(each))


def test_changed_dynamic_exports_restart_no_agent(apiserver: ApiServer) -> None:
    own = with_exports(apiserver, createConfigMap=False)
    assert "ConfigMap/cilia-flowlog-config" not in own
    assert own["DaemonSet/cilia-agent"] == with_exports(apiserver, content=[EXPORT])["DaemonSet/cilia-agent"]


def test_chart_refuses_a_dynamic_export_outside_the_mounted_directories(apiserver: ApiServer) -> None:
    with pytest.raises(CommandFailed, match='add "/var/log/ab" to them'):
        with_exports(apiserver, content=[EXPORT | {"filePath": "/var/log/ab/c.log"}])
