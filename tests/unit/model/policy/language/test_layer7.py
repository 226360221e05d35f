"""The structure of layer 7 fields and groups, and the fields that are not enforced."""

import json
from typing import Any

import pytest

from cilia.manifests.errors import BadPolicy, NotEnforced
from cilia.model.policy.language.parse import parse_policies

Json = Any
WEB, DNS = {"port": "80", "protocol": "TCP"}, {"port": "53", "protocol": "UDP"}
LISTENER = {"envoyConfig": {"kind": "CiliumEnvoyConfig", "name": "one"}, "name": "two"}
SECRET = {"secret": {"namespace": "shop", "name": "key"}}


def parse(rule: Json, direction: str) -> None:
    spec = {"endpointSelector": {}, direction: [rule]}
    metadata = {"name": "one", "namespace": "shop"}
    document = {"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": metadata, "spec": spec}
    parse_policies(json.dumps(document))


def on(port: Json, **more: Json) -> Json:
    return {"toPorts": [{"ports": [port], **more}]}


def http(**rule: Json) -> Json:
    return on(WEB, rules={"http": [rule]})


@pytest.mark.parametrize(
    ("direction", "rule", "field"),
    [
        ("egress", on(WEB, listener={**LISTENER, "priority": 1}), "toPorts[0].listener"),
        ("ingress", {"fromGroups": [{"aws": {"region": "here"}}]}, "fromGroups"),
    ],
)
def test_valid_unsupported_policy_field_is_rejected_as_not_enforced(direction: str, rule: Json, field: str) -> None:
    with pytest.raises(NotEnforced) as refused:
        parse(rule, direction)
    assert f"spec.{direction}[0].{field}: " in str(refused.value)
    assert refused.value.reason.startswith("not enforced yet; --allow-unenforced stores it")


@pytest.mark.parametrize(
    ("direction", "rule", "field", "reason"),
    [
        ("ingress", http(path="("), "toPorts[0].rules.http[0].path", "is not a valid regular expression"),
        ("ingress", http(header="a"), "toPorts[0].rules.http[0].header", "unknown field"),
        (
            "ingress",
            http(headerMatches=[{"name": "a", "mismatch": "SHOUT"}]),
            "toPorts[0].rules.http[0].headerMatches[0].mismatch",
            "must be one of LOG, ADD, DELETE, REPLACE",
        ),
        ("ingress", on(WEB, rules={"kafka": []}), "toPorts[0].rules.kafka", "no longer supported"),
        ("ingress", on(DNS, rules={"dns": [{"matchPattern": "*"}]}), "toPorts[0].rules.dns", "for egress only"),
        ("egress", on(WEB, rules={"http": [], "dns": []}), "toPorts[0].rules.dns", "combined with http"),
        ("ingress", on(DNS, rules={"http": [{}]}), "toPorts[0].ports[0].protocol", "to TCP only, not UDP"),
        ("ingress", on({"port": "0"}, rules={"http": [{}]}), "toPorts[0].ports[0].port", "need a port"),
        (
            "egress",
            on({**DNS, "endPort": 60}, rules={"dns": [{"matchPattern": "*"}]}),
            "toPorts[0].ports[0].endPort",
            "do not support port ranges",
        ),
        ("egress", on(WEB, listener=LISTENER, rules={"http": [{}]}), "toPorts[0].listener", "cannot be combined"),
        ("egress", on(WEB, listener={**LISTENER, "priority": 101}), "toPorts[0].listener.priority", "1"),
        ("egress", on(WEB, serverNames=[""]), "toPorts[0].serverNames[0]", "must not be empty"),
        ("egress", on(WEB, serverNames=["a"], rules={"http": [{}]}), "toPorts[0].serverNames", "terminatingTLS"),
        ("egress", on(WEB, originatingTLS={"secret": {}}), "toPorts[0].originatingTLS.secret.name", "is required"),
        ("egress", {"toFQDNs": [{"matchName": "a", "matchPattern": "a"}]}, "toFQDNs[0]", "exactly one of"),
        ("egress", {"toFQDNs": [{"matchName": "a b"}]}, "toFQDNs[0].matchName", "is not a valid DNS name"),
        ("egress", {"toServices": [{}]}, "toServices[0]", "exactly one of"),
    ],
)
def test_malformed_l7_field_is_reported_as_invalid_rather_than_unsupported(
    direction: str, rule: Json, field: str, reason: str
) -> None:
    with pytest.raises(BadPolicy) as refused:
        parse(rule, direction)
    assert f"spec.{direction}[0].{field}: " in str(refused.value)
    assert reason in str(refused.value)


def test_policy_with_authentication_mode_disabled_is_accepted() -> None:
    parse({"authentication": {"mode": "disabled"}}, "ingress")
