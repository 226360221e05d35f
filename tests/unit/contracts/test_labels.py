"""Tests parsing of labels, and the canonical text form of label sets."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.contracts.labels import (
    BadLabel,
    Label,
    Labels,
    canonical,
    from_canonical,
    named_port_labels,
    node,
    parse_labels,
    workload,
)

words = st.text(st.characters(exclude_characters=";:=", exclude_categories=("Cs", "Cc")), min_size=1, max_size=8)
values = st.text(st.characters(exclude_characters=";", exclude_categories=("Cs", "Cc")), max_size=8)
labels = st.builds(Label, words, words, values)
label_sets = st.frozensets(labels, max_size=5)


@pytest.mark.parametrize(
    ("text", "label"),
    [
        ("app=web", ("k8s", "app", "web")),
        ("app", ("k8s", "app", "")),
        ("app=", ("k8s", "app", "")),
        ("k8s:app=web", ("k8s", "app", "web")),
        ("reserved:host", ("reserved", "host", "")),
        ("cidr:10.0.0.0/8", ("cidr", "10.0.0.0/8", "")),
        ("node:zone=a", ("node", "zone", "a")),
        ("app=a=b", ("k8s", "app", "a=b")),
        ("app=a:b", ("k8s", "app", "a:b")),
        ("any:io.kubernetes/x=y", ("any", "io.kubernetes/x", "y")),
        ("a:b:c=d", ("a", "b:c", "d")),
    ],
)
def test_label_parses_into_source_key_and_value(text: str, label: tuple[str, str, str]) -> None:
    assert Label.parse(text) == label


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "the key is empty"),
        ("=web", "the key is empty"),
        ("k8s:", "the key is empty"),
        ("k8s:=web", "the key is empty"),
        (":app=web", "the source is empty"),
        ("app=a;b", "';' separates labels"),
        (";", "';' separates labels"),
    ],
)
def test_invalid_label_error_gives_text_and_reason(text: str, reason: str) -> None:
    with pytest.raises(BadLabel, match=reason) as caught:
        Label.parse(text)
    assert caught.value.text == text
    assert repr(text) in str(caught.value)


@given(labels)
def test_label_round_trips_through_text(label: Label) -> None:
    assert Label.parse(str(label)) == label


@given(label_sets)
def test_label_set_round_trips_through_canonical_text(some: Labels) -> None:
    assert from_canonical(canonical(some)) == some


@given(st.lists(labels, max_size=6), st.randoms())
def test_label_set_canonical_text_is_independent_of_label_order(some: list[Label], chance: object) -> None:
    other = list(some)
    chance.shuffle(other)  # type: ignore[attr-defined]
    assert canonical(frozenset(some)) == canonical(frozenset(other))
    assert canonical(set(some)).count(";") == len(set(some))


@given(label_sets, label_sets)
def test_different_label_sets_have_different_texts(one: Labels, other: Labels) -> None:
    assert (canonical(one) == canonical(other)) == (one == other)


def test_canonical_label_text_matches_cilium() -> None:
    some = parse_labels(["tier=db", "reserved:init", "k8s:app=web", "container:id="])
    assert canonical(some) == "container:id=;k8s:app=web;k8s:tier=db;reserved:init=;"
    assert canonical(()) == ""
    assert from_canonical("") == frozenset()


@given(st.lists(labels, max_size=5, unique_by=lambda label: (label.source, label.key)))
def test_label_parsing_ignores_order_and_duplicates(some: list[Label]) -> None:
    assert parse_labels(map(str, some)) == frozenset(some)
    assert parse_labels([*map(str, some), *map(str, reversed(some))]) == frozenset(some), "twice the same is once"


@pytest.mark.parametrize(
    ("texts", "key"),
    [(("app=a", "app=b"), "app"), (("k8s:app=a", "app=b"), "app"), (("app", "app=b"), "app")],
)
def test_conflicting_values_for_label_key_are_rejected(texts: tuple[str, ...], key: str) -> None:
    with pytest.raises(BadLabel, match="this key already has the value") as caught:
        parse_labels(texts)
    assert key in caught.value.text


def test_same_label_key_from_two_sources_gives_two_labels() -> None:
    assert len(parse_labels(["k8s:app=a", "container:app=b"])) == 2


def test_workload_labels_include_name_and_labels_of_namespace() -> None:
    assert sorted(map(str, workload("shop", {"app": "web"}, {"team": "a"}))) == [
        "k8s:app=web",
        "k8s:io.cilium.k8s.namespace.labels.kubernetes.io/metadata.name=shop",
        "k8s:io.cilium.k8s.namespace.labels.team=a",
        "k8s:io.kubernetes.pod.namespace=shop",
    ]


def test_workloads_in_different_namespaces_have_different_label_sets() -> None:
    assert workload("shop", {"app": "web"}) != workload("lab", {"app": "web"})
    assert workload("shop", {}) == workload("shop", {}, {}) == workload("shop", {}, None)


def test_explicit_namespace_name_label_is_kept() -> None:
    renamed = workload("shop", {}, {"kubernetes.io/metadata.name": "other"})
    assert "k8s:io.cilium.k8s.namespace.labels.kubernetes.io/metadata.name=other" in map(str, renamed)
    assert "k8s:io.kubernetes.pod.namespace=shop" in map(str, renamed)


def test_labelled_node_gets_remote_node_label_and_own_labels() -> None:
    assert sorted(map(str, node(["zone=a", "rack=7"]))) == ["node:rack=7", "node:zone=a", "reserved:remote-node"]
    assert node([]) == frozenset(), "one without has the identity of all nodes"
    with pytest.raises(BadLabel):
        node(["zone=a", "zone=b"])


@pytest.mark.parametrize(
    "key",
    [
        "io.kubernetes.pod.namespace",
        "io.cilium.k8s.namespace.labels.team",
        "io.cilium.k8s.policy.cluster",
        "io.cilium.k8s.policy.serviceaccount",
    ],
)
def test_workload_cannot_set_reserved_label_keys(key: str) -> None:
    with pytest.raises(BadLabel, match="key is reserved") as caught:
        workload("shop", {"app": "web", key: "red"})
    assert caught.value.text == f"{key}=red"


def test_workload_label_source_is_always_k8s() -> None:
    made = workload("shop", {"reserved:host": "", "named-port:http/TCP/80": ""})
    assert {label.source for label in made} == {"k8s"}


def test_different_named_ports_give_different_label_sets() -> None:
    old, new = (named_port_labels([("http", "tcp", port), ("dns", "UDP", 53)]) for port in (8080, 9090))
    assert set(map(str, old)) == {"named-port:http/TCP/8080", "named-port:dns/UDP/53"}
    assert from_canonical(canonical(old | new)) == old | new
    assert len(parse_labels(map(str, old | new))) == 3
