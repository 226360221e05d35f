"""Policies that Cilium accepts, and that are easy to refuse by mistake."""

import json

import pytest
from jsonschema import Draft4Validator

from cilia.contracts.ids import Identity
from cilia.contracts.labels import workload
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import IdentityPut, PolicyPut
from cilia.model.policy.engine.rules import NAMESPACED, Clusters, PortRange, Selector
from cilia.model.policy.engine.verdict import StateLookup
from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.language.schemas.policies import port_rule
from tests.unit.kubernetes.imports.manifests import cnp

PORT = {"port": "53", "protocol": "TCP"}


def read(**spec):
    return parse_policies(json.dumps(cnp(**spec)))[0].policy


@pytest.mark.parametrize("kind", ["EchoReply", 0, "0"])
def test_icmp_type_0_allows_no_other_type(kind):
    engine, pod = Engine(), Identity(300)
    policy = read(ingress=[{"icmps": [{"fields": [{"type": kind}, {"type": "Timestamp"}]}]}])
    engine.apply([IdentityPut(pod, workload("shop", {"app": "db"}, {})), PolicyPut(policy)])
    state = StateLookup(engine.map_state(pod))
    assert [each for each in range(256) if state.decide(pod, egress=False, protocol=1, port=each).allowed] == [0, 13]


def test_empty_http_rule_list_is_accepted_on_udp_port():
    policy = read(ingress=[{"toPorts": [{"ports": [{"port": "53", "protocol": "UDP"}], "rules": {"http": []}}]}])
    assert [(rule.ports, rule.layer7) for rule in policy.specs[0].rules] == [((PortRange(17, 53, 53),), None)]


def test_empty_policy_log_field_is_accepted():
    assert read(log={}) == read()


def test_cluster_mesh_entity_selects_pods_of_all_clusters():
    (rule,) = read(ingress=[{"fromEntities": ["cluster-mesh"]}]).specs[0].rules
    assert Selector((NAMESPACED,), clusters=Clusters.ALL) in rule.peers


@pytest.mark.parametrize(
    ("section", "plain", "extra"),
    [
        ("egress", {"rules": {"dns": [{"matchName": "a.test"}]}}, {"ports": [PORT | {"endPort": 53}]}),
        ("ingress", {}, {"rules": {"dns": []}}),
        ("egress", {"serverNames": ["a.test"]}, {"rules": {}}),
        ("egress", {"serverNames": ["a.test"]}, {"rules": {"http": []}}),
    ],
)
def test_policy_parser_and_schema_accept_fields_without_effect(section, plain, extra):
    plain = {"ports": [PORT], **plain}
    assert read(**{section: [{"toPorts": [plain | extra]}]}) == read(**{section: [{"toPorts": [plain]}]})
    Draft4Validator(port_rule(egress=section == "egress", deny=False)).validate(plain | extra)
