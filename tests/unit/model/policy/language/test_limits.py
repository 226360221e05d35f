"""Tests that policy documents that are too large, or too expensive to parse, are rejected with the
limit.
"""

import json

import pytest

from cilia.manifests import texts
from cilia.manifests.errors import BadPolicy
from cilia.manifests.texts import read_documents
from cilia.model.policy.language.parse import parse_policies

LAUGHS = "a0: &a0 [lol]\n" + "".join(f"a{i}: &a{i} [{', '.join([f'*a{i - 1}'] * 9)}]\n" for i in range(1, 9))


def cnp(**spec: object) -> str:
    body = {"endpointSelector": {}, **spec}
    return json.dumps(
        {"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": {"name": "p"}, "spec": body}
    )


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (LAUGHS, "aliases expand to more than 524,288 characters"),
        ("a: &a " + "x" * 60_000 + "\nb: [" + "*a, " * 9 + "]", "aliases expand to more than"),
        ("a: " + "[" * 20_000, "more than 64 levels"),
        ("a: " * 65 + "1", "is not valid YAML"),
        ('{"a":' * 100 + "1" + "}" * 100, "more than 64 levels"),
        ("a: 1\n---\n" * 5001, "more than 5,000 documents"),
        (f"? {'k' * 2000}\n: 1", "more than 1,024 characters"),
        ("a: *a", "is not defined before this alias"),
    ],
)
def test_policy_document_too_expensive_to_parse_is_rejected(text: str, reason: str) -> None:
    with pytest.raises(BadPolicy, match=reason):
        read_documents(text, "-")


def test_yaml_alias_limit_spans_all_documents(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(texts, "MAX_EXPANDED_LENGTH", 100)
    document = f"a: &a {'x' * 30}\nb: [*a, *a]\n"
    assert len(read_documents(document, "-")) == 1
    with pytest.raises(BadPolicy, match="aliases expand to"):
        read_documents(f"{document}---\n{document}", "-")


def test_yaml_alias_expands_to_anchor_value() -> None:
    (document,) = read_documents("a: &a {x: [1, two]}\nb: *a\nc: [*a]\n", "-")
    inner = {"x": [1, "two"]}
    assert document.value == {"a": inner, "b": inner, "c": [inner]}


@pytest.mark.parametrize("text", ["a: " + "9" * 5000, '{"a": ' + "9" * 5000 + "}"])
def test_huge_number_in_policy_document_is_parsed_as_string(text: str) -> None:
    assert read_documents(text, "-")[0].value == {"a": "9" * 5000}


def test_oversized_policy_error_names_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(BadPolicy, match=r"has 5,001 rules; at most 5,000"):
        parse_policies(cnp(ingress=[{}] * 5001))
    monkeypatch.setattr("cilia.manifests.objects.MAX_CHARACTERS", 100)
    with pytest.raises(BadPolicy, match=r"characters; at most 100 are allowed"):
        parse_policies(cnp(ingress=[{}]))


@pytest.mark.parametrize("namespace", ["a/b", "*", "a\n", ">", "a.b", "", "a b", "x" * 64])
def test_namespace_passed_with_policy_request_is_validated(namespace: str) -> None:
    with pytest.raises(BadPolicy, match="is not a valid namespace"):
        parse_policies(cnp(ingress=[{}]), namespace=namespace)
