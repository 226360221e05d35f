"""Tests that all errors in policy files are reported together, each with its location."""

import json

import pytest
import yaml

from cilia.model.policy.language.manifests import PolicyManifests
from tests.unit.model.policy.language.mistakes import cnp, np

WRONG = """\
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: web}
spec:
  endpointSelector: {matchLables: {app: web}}
  ingress:
  - fromCIDR: [10.0.0.0/8, nowhere]
    toPorts:
    - ports:
      - {port: "99999"}
      - {protocol: TPC, port: "80"}
  egress:
  - toGroups: [{aws: {region: west}}]
---
kind: NetworkPolicy
"""


def read(*texts: str, strict: bool = False) -> PolicyManifests:
    manifests = PolicyManifests(strict=strict)
    for name, text in zip("abc", texts, strict=False):
        manifests.read(f"{name}.yaml", text)
    return manifests


def test_every_policy_file_error_has_file_line_and_column() -> None:
    errors = read(WRONG, "a: [\n", np("ingress: [{ports: [{port: 0.5}], from: [{}]}]")).errors
    places = ["a.yaml:5:22", "a.yaml:7:28", "a.yaml:10:10", "a.yaml:11:10", "a.yaml:13:5", "a.yaml:15:1"]
    assert [str(error).partition(": ")[0] for error in errors] == [*places, "b.yaml:2:1", "c.yaml:7:23", "c.yaml:7:43"]


def test_policy_error_suggests_fix_without_repeating_invalid_value() -> None:
    field, _, port, protocol, unenforced, _ = map(str, read(WRONG).errors)
    assert "spec.endpointSelector.matchLables: unknown field; did you mean matchLabels?" in field
    assert port.count("99999") == 1
    assert "did you mean TCP?" in protocol
    assert "--allow-unenforced stores it, and then spec.egress[0] allows no traffic" in unenforced


def test_policy_json_errors_have_line_and_column() -> None:
    text = json.dumps(yaml.safe_load(cnp("ingres: [{}]")), indent=2)
    (error,) = read(text).errors
    assert text.splitlines()[error.line - 1][error.column - 1 :].startswith('"ingres"')


def test_duplicate_policy_error_names_both_files() -> None:
    (error,) = read(np(""), np("")).errors
    assert str(error).startswith("b.yaml:4:12: metadata.name: 'p': is defined twice: it is also in a.yaml")


@pytest.mark.parametrize("kind", ["Deployment", "Service", "CiliumNode", "PodSecurityPolicy", "Kustomization"])
def test_non_policy_manifests_are_skipped_unless_parsing_is_strict(kind: str) -> None:
    found = read(f"kind: {kind}\n---{np('')}")
    assert (found.skipped, found.errors, len(found.objects)) == ([f"a.yaml:1:1: {kind}"], [], 1)
    assert read(f"kind: {kind}", strict=True).errors


@pytest.mark.parametrize("kind", ["CiliumNetworkPolcy", "networkpolicy", "BaselineAdminNetworkPolicy"])
def test_manifest_whose_kind_resembles_policy_is_never_skipped(kind: str) -> None:
    assert read(f"kind: {kind}").errors
