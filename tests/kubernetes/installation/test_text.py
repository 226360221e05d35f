"""Tests that lists and strings reach the components as they were written in the Helm values."""

import json
from itertools import product
from pathlib import Path

import pytest
import yaml

from cilia.cli.commands.kubernetes.release import chart
from cilia.runtime.configuration.config import load
from cilia.runtime.text.lists import parse_list
from cilia.runtime.text.yaml_writer import write_yaml
from laboratory.errors import CommandFailed
from laboratory.kubernetes.apiserver import ApiServer
from services.agent.base.config import Config
from services.control_plane.settings import read_plan
from tests.kubernetes.installation.chart import Json, containers, environment, render, values

RULE = "k8s:!run-[0-9]{1,3}"
TEXTS = [
    *(RULE, "a,b", " padded ", "two\nlines\n---\n", "'a' \"b\"", "back\\", '["a"]', "[]", "[ ]", "[::1]:53"),
    *("$(NODE_NAME)", "$$(NODE_ADDRESS)", "pa$$word$", "`id` ${HOME}", "{{ .Values }}", "<no value>", "/tls"),
    *("a: b # c", "null", "y", "1234e56", "08", "é\x85\x7f\u2028", "(a", "b)", "{a", "b}"),
]


def variables_of(objects: dict[str, Json], name: str) -> dict[str, str]:
    return environment(next(each for found, _, each in containers(objects) if found == name), "node1", "192.0.2.1")


@pytest.mark.parametrize(("pod", "prefix"), [("identity", "CILIA_"), ("control-plane", "CILIA_IDENTITY__")])
def test_helm_strings_and_lists_reach_components_unchanged(apiserver: ApiServer, pod: str, prefix: str) -> None:
    given = [*TEXTS, [], *([each] for each in TEXTS), *map(list, product(TEXTS, repeat=2))]
    services = {"identity": {"settings": {f"s{number}.source.labels": each for number, each in enumerate(given)}}}
    objects = render(apiserver, values(services=services, singleProcess={"enabled": pod == "control-plane"}))
    found = variables_of(objects, f"{pod}/{pod}")
    for number, each in enumerate(given):
        text = found[f"{prefix}S{number}_SOURCE_LABELS"]
        assert (text if isinstance(each, str) else parse_list(text)) == each


def test_helm_numbers_and_maps_in_lists_reach_components_unchanged(apiserver: ApiServer) -> None:
    settings = {
        "otlp.filter.source.identities": [16_777_217, 1_000_000],
        "hubble_export.file_path": "stdout",
        "hubble_export.allowlist": [{"verdict": ["AUDIT", "ERROR"]}],
    }
    found = variables_of(render(apiserver, values(agent={"settings": settings})), "agent/agent")
    assert found["CILIA_OTLP_FILTER_SOURCE_IDENTITIES"] == "16777217,1000000"
    assert found["CILIA_HUBBLE_EXPORT_ALLOWLIST"] == '{"verdict":["AUDIT","ERROR"]}'


def test_helm_string_values_support_comma_lists_and_node_variable_expansion(apiserver: ApiServer) -> None:
    settings = {
        "uplinks": "eth0,eth1",
        "barred": [""],
        "labels": ["host=$(NODE_NAME)"],
        "telemetry.listen": "$(NODE_ADDRESS):9000",
        "names.upstreams": ["[fd00::1]:53", "192.0.2.9"],
    }
    found = variables_of(render(apiserver, values(agent={"settings": settings})), "agent/agent")
    config = load(Config, (), found)
    assert (config.uplinks, config.barred, config.labels) == (("eth0", "eth1"), (), ("host=node1",))
    assert config.telemetry.listen == "192.0.2.1:9000"
    assert parse_list(found["CILIA_NAMES_UPSTREAMS"]) == ["[fd00::1]:53", "192.0.2.9"]


def test_helm_list_items_are_split_at_commas_for_device_cidr_and_label_settings(apiserver: ApiServer) -> None:
    settings = {
        "uplinks": ["eth0,eth1", " bond+ "],
        "masquerade_exclude": ["192.0.2.0/24, 2001:db8::/32"],
        "labels": ["rack=1,row=2"],
    }
    config = load(Config, (), variables_of(render(apiserver, values(agent={"settings": settings})), "agent/agent"))
    assert config.uplinks == ("eth0", "eth1", "bond+")
    assert config.masquerade_exclude == ("192.0.2.0/24", "2001:db8::/32")
    assert config.labels == ("rack=1", "row=2")


def test_helm_value_that_cannot_be_passed_intact_is_rejected(apiserver: ApiServer) -> None:
    with pytest.raises(CommandFailed, match="etcd_password: Helm rounds"):
        render(apiserver, values(settings={"etcd.password": 12345678901234567890}))


def test_numeric_looking_names_in_helm_values_stay_strings(apiserver: ApiServer) -> None:
    given = values(images={"pullSecrets": ["123"]}, bgp={"enabled": True}, policySecrets=["123/123"], cluster="123")
    given["services"] = {"hubble": {"enabled": True}}
    text = apiserver.run("helm", "template", chart(), "--namespace=123", "--values=-", text=json.dumps(given))
    objects = json.dumps([*yaml.safe_load_all(text)])
    assert '"namespace": "123"' in objects
    assert ": 123" not in objects


def test_helm_upgrade_preserves_existing_values_and_values_converted_from_cilium(
    apiserver: ApiServer, tmp_path: Path
) -> None:
    texts = [each for each in (*TEXTS, "é🙂") if "\x7f" not in each]  # the API server refuses that character
    cilium, converted = tmp_path / "cilium.yaml", tmp_path / 'a,"b".yaml'
    cilium.write_text(f"labels: '{RULE}'\ncluster: {{name: '1e3'}}\n")
    apiserver.attempt("cilia", "migrate", "check", f"--values={cilium}", f"--write-values={converted}")
    stored = write_yaml(values(cluster="1e3", singleProcess={"enabled": True}, settings={"source_labels": texts}))
    apiserver.run("helm", "install", "cilia", chart(), "--namespace=cilia-system", "--values=-", text=stored)
    options = (f"--values={converted}", f"--set-json=settings.either_labels={json.dumps(texts)}")
    manifests = apiserver.run("cilia", "upgrade", "--dry-run=client", *options).partition("MANIFEST:")[2]
    objects = {str(number): each for number, each in enumerate(yaml.safe_load_all(manifests)) if each}
    found = variables_of(objects, "control-plane/control-plane")
    assert parse_list(found["CILIA_SOURCE_LABELS"]) == parse_list(found["CILIA_EITHER_LABELS"]) == texts
    (identity,) = read_plan(["--components=identity"], found).components
    assert (identity.config.cluster, identity.config.labels) == ("1e3", (RULE,))


def test_policy_deny_response_helm_value_reaches_agent(apiserver: ApiServer) -> None:
    for given in ("none", "icmp"):
        config = load(Config, (), variables_of(render(apiserver, values(policyDenyResponse=given)), "agent/agent"))
        assert config.policy_deny_response == given


def test_policy_overflow_lockdown_helm_value_reaches_agent(apiserver: ApiServer) -> None:
    for given in ({}, {"endpointLockdownOnMapOverflow": True}):
        config = load(Config, (), variables_of(render(apiserver, values(**given)), "agent/agent"))
        assert config.endpoint_lockdown_on_policy_overflow is bool(given)
