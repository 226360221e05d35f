"""Tests the conversion of Hubble's dynamic exporter."""

import json

import pytest

from tests.unit.cli.commands.test_migrate_values import converted

SWITCH = "hubble.export.dynamic.enabled"
EXPORT = {"name": "a", "filePath": "/var/log/flows/a.log", "includeFilters": [{"verdict": ["DROPPED"]}]}
LISTED = [EXPORT | {"fieldAggregate": [], "aggregationInterval": "0s", "fileMaxBackups": 5}]
DATA = {"flowlogs.yaml": json.dumps({"flowLogs": LISTED})}
CONFIG_MAP = json.dumps({"kind": "ConfigMap", "metadata": {"name": "cilium-flowlog-config"}, "data": DATA})


def values(**config: object) -> str:
    return json.dumps({"hubble": {"export": {"dynamic": {"enabled": True, "config": config}}}})


def test_dynamic_exports_convert_equally_from_values_and_from_rendered_objects() -> None:
    rendered = converted("extraConfig: {hubble-flowlogs-config-path: /a/flowlogs.yaml}", objects=CONFIG_MAP)
    for found in (converted(values(content=LISTED)), rendered):
        expected = {"enabled": True, "content": [EXPORT], "directories": ["/var/log/flows"]}
        assert found.values["hubbleExport"] == {"dynamic": expected}
        assert {each.support for each in found.findings.values()} <= {"unchanged", "different"}


def test_dynamic_exporter_without_content_keeps_ciliums_default_export() -> None:
    found = converted(values(), "hubble.export.fileCompress: true").values["hubbleExport"]["dynamic"]
    assert found["content"] == [{"name": "all", "filePath": "/var/run/cilium/hubble/events.log", "fileCompress": True}]


def test_own_config_map_of_exports_stays_the_users() -> None:
    found = converted(values(createConfigMap=False), objects=CONFIG_MAP)
    assert found.values["hubbleExport"]["dynamic"] == {
        "enabled": True,
        "createConfigMap": False,
        "configMapName": "cilium-flowlog-config",
        "directories": ["/var/log/flows"],
    }
    assert "create the ConfigMap cilium-flowlog-config" in found.findings[SWITCH].detail


@pytest.mark.parametrize(
    ("config", "said"),
    [
        ({"createConfigMap": False}, "was not found"),
        ({"content": "a"}, "must be a list"),
        ({"content": [EXPORT | {"filePath": "/tmp/a.log"}]}, "two or more directories"),
        ({"content": [EXPORT | {"name": "${NAME}"}]}, "--var NAME="),
        ({"content": [EXPORT | {"fieldAggregate": ["verdict"], "aggregationInterval": "1m"}]}, "does not aggregate"),
    ],
)
def test_dynamic_exports_that_cannot_be_converted_fail_the_check(config: dict[str, object], said: str) -> None:
    found = converted(values(**config))
    assert "hubbleExport" not in found.values
    assert (found.findings[SWITCH].support, said in found.findings[SWITCH].detail) == ("unsupported", True)
