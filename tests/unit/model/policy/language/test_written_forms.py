"""Manifests as people and their tools write them: merge keys, kustomize, non-ASCII text."""

import json

import pytest
import yaml

from cilia.cli.commands.policy.changes import as_yaml, diff
from cilia.manifests.errors import BadPolicy
from cilia.manifests.texts import read_documents
from cilia.model.balancing.manifests import ServiceManifests
from cilia.model.policy.language.manifests import PolicyManifests
from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.simulate.description import BadDescription, read_description

HEAD = "apiVersion: cilium.io/v2\nkind: CiliumNetworkPolicy\nmetadata: {name: p}\n"


@pytest.mark.parametrize(
    "text",
    [
        "a: &a {x: 1, y: 2}\nb: {<<: *a, y: 3}",
        "a: &a {x: 1, y: 2}\nb: {y: 3, <<: *a}",
        "a: &a {x: 1}\nb: &b {x: 2, y: 2}\nc: {<<: [*a, *b]}",
        "a: &a {x: 1}\nb: &b {<<: *a, y: 2}\nc: {<<: *b, z: 3}",
        "a: &a {x: {p: 1}}\nb: {<<: *a, x: {q: 2}}",
        "a: &a {x: 1}\nb: {<<: *a, x: null}",
        "a: {<<: {x: 1}}\nb: {<<: []}",
        "a: {'<<': {x: 1}}",
    ],
)
def test_yaml_merge_keys_are_resolved_as_in_pyyaml(text):
    assert read_documents(text, "f")[0].value == yaml.safe_load(text)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("a: {<<: 7}", r"f:1:5: a\[<<\]: 7: a merge key takes a mapping"),
        ("a: {<<: }", "a merge key takes a mapping"),
        ("a: {<<: [{x: 1}, y]}", r"a\[<<\]\[1\]: 'y': a merge key takes a mapping"),
        ("a: {<<: {}, <<: {x: 1}}", "the key is given twice"),
        ("a: &a {<<: *a}", "the anchor 'a' is not defined"),
        (f"a: &a {{x: {'y' * 1000}}}\nb: [{'{<<: *a},' * 600}]", "aliases expand to more than"),
    ],
    ids=range(6),
)
def test_invalid_yaml_merge_is_rejected(text, message):
    with pytest.raises(BadPolicy, match=message):
        read_documents(text, "f")


def test_label_without_value_from_yaml_merge_key_is_rejected():
    with pytest.raises(BadPolicy, match="the label has no value"):
        parse_policies(HEAD + "spec: {endpointSelector: {matchLabels: {<<: {app: }}}, ingress: [{}]}")


def test_duplicate_key_is_detected_at_end_of_large_json_object():
    """A search in quadratic time would exceed the timeout of the tests."""
    text = json.dumps(dict.fromkeys(map(str, range(200_000)), 0))[:-1] + ', "7": 1}'
    with pytest.raises(BadPolicy, match=r"7.*the key is given twice"):
        read_documents(text, "f")


def test_policy_json_received_over_nats_may_begin_with_byte_order_mark():
    assert read_documents('\ufeff{"a": "\\ud83d\\ude80"}', "f")[0].value == {"a": "🚀"}


@pytest.mark.parametrize(
    ("manifests", "kind", "spec"),
    [
        (PolicyManifests, "CiliumClusterwideNetworkPolicy", "{endpointSelector: {}, ingress: [{}]}"),
        (PolicyManifests, "CiliumCIDRGroup", "{externalCIDRs: [192.0.2.0/24]}"),
        (ServiceManifests, "CiliumLoadBalancerIPPool", "{blocks: [{cidr: 192.0.2.0/24}]}"),
    ],
)
def test_namespace_on_cluster_scoped_object_is_ignored_with_warning(manifests, kind, spec):
    plain, kustomized = manifests(), manifests()
    for each, more in ((plain, ""), (kustomized, ", namespace: shop")):
        each.read("f", f"apiVersion: cilium.io/v2\nkind: {kind}\nmetadata: {{name: p{more}}}\nspec: {spec}")
    assert len(plain.objects) == 1
    assert (kustomized.objects, kustomized.errors, plain.warnings) == (plain.objects, [], [])
    assert kustomized.warnings == [
        f"f:3:21: metadata.namespace: 'shop': has no effect, because a {kind} applies to the whole cluster"
    ]


@pytest.mark.parametrize("text", ["Köln", "防火墙", "go 🚀"])
def test_policy_diff_shows_non_ascii_text_unescaped(text):
    document = json.dumps({"description": text})
    assert f"+description: {text}\n" in diff("key", "", document)
    assert read_documents(as_yaml(document), "f")[0].value == {"description": text}


def test_simulated_cluster_file_accepts_merge_keys_and_unquoted_timestamps():
    text = "pods: [&a {name: a, namespace: shop}, {<<: *a, name: b}]\npolicies: [{at: 2026-01-01T00:00:00Z}]"
    description = read_description(text, "f")
    assert [description.name_of(pod) for pod in description.pods] == ["shop/a", "shop/b"]
    assert description.policies_text == '{"at": "2026-01-01T00:00:00Z"}'


@pytest.mark.parametrize(
    ("text", "message"),
    [("cases: []\ncases: []", "line 2: cases: the key is given twice"), ("pods: []\n---\npods: []", "has 2 documents")],
)
def test_simulated_cluster_file_is_rejected_if_data_would_be_lost(text, message):
    with pytest.raises(BadDescription, match=message):
        read_description(text, "f")
