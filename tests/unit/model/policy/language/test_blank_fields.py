"""Null, empty and absent values, tried on every field of every kind."""

import json
from copy import deepcopy

import pytest
import yaml

from cilia.manifests.documents import join_path
from cilia.manifests.errors import BadPolicy
from cilia.model.balancing.parse import parse_objects
from cilia.model.balancing.warnings import object_warnings
from cilia.model.policy.language.parse import KINDS, parse_policies
from cilia.model.policy.language.warnings import policy_warnings
from tests.unit.model.balancing.texts import REFERENCE

SELECTOR = "{matchLabels: {app: web}, matchExpressions: [{key: tier, operator: In, values: [a]}]}"
PORTS = "[{ports: [{port: '80', endPort: 90, protocol: TCP}]}]"
CILIUM = f"""
spec:
  endpointSelector: {SELECTOR}
  enableDefaultDeny: {{ingress: true, egress: false}}
  ingress:
  - {{fromEndpoints: [{SELECTOR}], toPorts: {PORTS}}}
  - {{fromNodes: [{SELECTOR}], icmps: [{{fields: [{{type: 8, family: IPv4}}]}}]}}
  - {{fromEntities: [host], authentication: {{mode: required}}}}
  ingressDeny: [{{fromCIDR: [192.0.2.0/24]}}]
  egress:
  - toCIDRSet: [{{cidr: 10.0.0.0/8, except: [10.1.0.0/16]}}, {{cidrGroupRef: g}}, {{cidrGroupSelector: {SELECTOR}}}]
  - toServices:
    - k8sService: {{serviceName: web, namespace: shop}}
    - k8sServiceSelector: {{selector: {SELECTOR}, namespace: shop}}
  egressDeny: [{{toEndpoints: [{SELECTOR}], toPorts: {PORTS}}}]
"""
KUBERNETES = f"""
spec:
  podSelector: {SELECTOR}
  policyTypes: [Ingress, Egress]
  ingress: [{{from: [{{podSelector: {SELECTOR}, namespaceSelector: {SELECTOR}}}], ports: [{{port: 80, protocol: TCP}}]}}]
  egress: [{{to: [{{ipBlock: {{cidr: 10.0.0.0/8, except: [10.1.0.0/16]}}}}], ports: [{{port: 80, endPort: 90}}]}}]
"""
SPECS = {
    "CiliumNetworkPolicy": CILIUM,
    "CiliumClusterwideNetworkPolicy": CILIUM,
    "NetworkPolicy": KUBERNETES,
    "CiliumCIDRGroup": "spec: {externalCIDRs: [192.0.2.0/24]}",
    "CiliaEnforcement": "spec: {mode: always, audit: false, peerClusters: all}",
}
OBJECTS = {
    kind: {"apiVersion": KINDS[kind].versions[0], "kind": kind, "metadata": {"name": "cluster"}, **yaml.safe_load(spec)}
    for kind, spec in SPECS.items()
} | {body["kind"]: body for text in REFERENCE for body in yaml.safe_load_all(text)}
ABSENT = object()


def read(body):
    """Return the meaning of an object and its warnings, or None if the object is refused."""
    try:
        if body.get("kind") in SPECS:
            (policy,) = parse_policies(json.dumps(body))
            return (policy.policy, policy.enforcement), policy_warnings(policy.kind, policy.document)
        (found,) = parse_objects(json.dumps(body))
    except BadPolicy:
        return None
    return found.spec, object_warnings(found)


def fields(value, steps=()):
    items = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for step, item in items:
        yield (*steps, step), item
        yield from fields(item, (*steps, step))


def changed(body, steps, value):
    parent = body = deepcopy(body)
    for step in steps[:-1]:
        parent = parent[step]
    if value is ABSENT:
        del parent[steps[-1]]
    else:
        parent[steps[-1]] = value
    return body


def path_of(steps):
    path = ""
    for step in steps:
        path = f"{path}[{step}]" if isinstance(step, int) else join_path(path, step)
    return path


@pytest.mark.parametrize("kind", OBJECTS)
def test_null_policy_field_is_rejected_or_ignored_with_warning(kind):
    body = OBJECTS[kind]
    assert read(body)[1] == ()
    for steps, _ in fields(body):
        result = read(changed(body, steps, None))
        if isinstance(steps[-1], int) or steps[-2:-1] == ("matchLabels",) or steps[:-1] == ("spec", "selector"):
            assert result is None, steps
        elif result is not None:
            assert result[0] == read(changed(body, steps, ABSENT))[0], steps
            is_metadata = len(steps) == 2 and steps[0] == "metadata"
            assert is_metadata or any(f"{path_of(steps)} has no value" in text for text in result[1]), steps


@pytest.mark.parametrize("kind", SPECS)
def test_empty_string_in_policy_causes_error_or_warning_unless_it_is_label_value(kind):
    body = OBJECTS[kind]
    for steps, value in fields(body):
        if isinstance(value, str) and (result := read(changed(body, steps, ""))):
            assert steps[-2] in ("matchLabels", "values") or f"{path_of(steps)} is empty" in result[1][0], steps


@pytest.mark.parametrize("kind", OBJECTS)
def test_empty_collection_in_policy_is_rejected_or_ignored_except_for_peer_lists(kind):
    body = OBJECTS[kind]
    for steps, value in fields(body):
        is_field = isinstance(steps[-1], str) and isinstance(value, dict | list)
        if not is_field or (result := read(changed(body, steps, type(value)()))) is None:
            continue
        if steps[-1].endswith(("Endpoints", "Nodes", "Entities", "CIDR", "CIDRSet", "Services")) and kind in SPECS:
            (rule,) = (each for each in result[0][0].specs[0].rules if each.path == path_of(steps[:-1]))
            assert (rule.peers, rule.services) == ((), ()), steps
        elif not steps[-1].lower().endswith("selector") and (absent := read(changed(body, steps, ABSENT))):
            assert result[0] == absent[0], steps


def test_policy_label_without_value_error_names_the_label():
    text = "apiVersion: cilium.io/v2\nkind: CiliumNetworkPolicy\nmetadata: {name: p}\n" + CILIUM
    with pytest.raises(BadPolicy, match=r"fromEndpoints\[0\].matchLabels.app: the label has no value \(null\)"):
        parse_policies(
            text.replace("fromEndpoints: [{matchLabels: {app: web}", "fromEndpoints: [{matchLabels: {app: }")
        )
    assert read(changed(OBJECTS["CiliumCIDRGroup"], ("metadata", "labels"), {"a": None})) is None
