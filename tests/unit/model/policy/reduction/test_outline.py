"""A reduced policy is valid, allows no more than its source, and cuts off no more than needed."""

import json
from ipaddress import ip_network
from itertools import product

import pytest
import yaml

from cilia.client.policy_fitting import canonical
from cilia.contracts.identities import PREFIX_SCOPE
from cilia.contracts.labels import workload
from cilia.contracts.tables import PolicyObject
from cilia.model.policy.engine.engine import Engine
from cilia.model.policy.engine.events import IdentityPut, PolicyPut
from cilia.model.policy.engine.options import Options
from cilia.model.policy.engine.reserved import labels_of_prefix
from cilia.model.policy.engine.verdict import StateLookup
from cilia.model.policy.language.left_out import LEFT_OUT, read_annotation
from cilia.model.policy.language.parse import parse_policies
from cilia.model.policy.reduction.outline import key_of, outline_of
from cilia.model.policy.reduction.rules import FORM_COUNT
from cilia.model.policy.stored.recovery import load_policy
from tests.unit.kubernetes.imports.manifests import CCNP, GROUP, cnp, manifest, network_policy

DB, PEERS = 300, {"web": 301, "bank": 302, "office": PREFIX_SCOPE + 1}
LABELS = {
    DB: workload("shop", {"app": "db"}),
    PEERS["web"]: workload("shop", {"app": "web"}),
    PEERS["bank"]: workload("bank", {"app": "bank"}),
    PEERS["office"]: labels_of_prefix(ip_network("192.0.2.0/24")),
}
PORTS = {"80": (6, 80), "81": (6, 81), "53": (17, 53), "ping": (1, 8)}
OPEN = json.dumps(cnp("open", ingress=[{"fromEntities": ["all"]}]))
WEB, HTTP = "fromEndpoints: [{matchLabels: {app: web}}]", "{port: '80', protocol: TCP}"
KAFKA = "{ports: [{port: '81', protocol: TCP}], rules: {kafka: [{topic: a}]}}"


def flows(peers="web bank office", ports="80 81 53 ping"):
    return set(product(peers.split(), ports.split()))


def passing(*documents, egress=False):
    engine = Engine(Options(cluster="home"))
    engine.apply(
        [
            *map(IdentityPut, LABELS, LABELS.values()),
            *(PolicyPut(parse_policies(each, allow_unenforced=True)[0].policy) for each in documents),
        ]
    )
    decide = StateLookup(engine.map_state(DB), rows_of_set=engine.map_state).decide
    return {
        (peer, port)
        for peer, port in flows()
        if decide(PEERS[peer], egress=egress, protocol=PORTS[port][0], port=PORTS[port][1]).allowed
    }


def reduced(source, level=0, has_previous=False):
    outline = outline_of(key_of(source, "default"), source, has_previous=has_previous)
    return outline and outline.write([forms[level] for forms in outline.rules])


def written(spec):
    return cnp(**yaml.safe_load(spec))


@pytest.mark.parametrize(
    ("spec", "allowed"),
    [
        (f"ingress: [{{toPorts: [{KAFKA}]}}, {{{WEB}}}]", flows("web")),
        (f"ingress: [{{toPorts: [{KAFKA}, {{ports: [{HTTP}, {{port: '0x51'}}]}}]}}]", flows(ports="80")),
        (f"ingress: [{{{WEB}, toPorts: [{KAFKA}, {{}}]}}]", set()),
        (f"ingress: [{{{WEB}, toPorts: [{{ports: [{{port: '010'}}]}}]}}]", set()),
        (f"ingress: [{{{WEB}, toPort: []}}]", set()),
        (f"ingress: [{{fromCIDR: [ten], toPorts: [{{ports: [{HTTP}]}}]}}]", set()),
        ("ingress: [{fromCIDR: [ten, 192.0.2.0/24]}]", flows("office")),
        ("ingress: [{fromCIDRSet: [{cidr: 192.0.2.0/24, except: [ten]}]}]", set()),
        ("descripton: a", flows("web", "80")),
        ("toPorts: []", set()),
        ("endpointSelector: {matchLabels: {app: null}}", set()),
        ("endpointSelector: {matchLabels: {tier: null}}", flows()),
        ("ingress: []", set()),
    ],
)
def test_partly_invalid_policy_keeps_only_valid_parts_of_allow_rules(spec, allowed):
    document = reduced(written(spec))
    assert (passing(document), passing(document, OPEN), passing(document, egress=True)) == (allowed, flows(), flows())


@pytest.mark.parametrize(
    ("spec", "denied"),
    [
        (f"ingressDeny: [{{{WEB}, toPorts: [{KAFKA}]}}]", flows("web", "81")),
        (f"ingressDeny: [{{{WEB}, toPorts: [{{ports: [{{port: '010', protocol: TCP}}]}}]}}]", flows("web", "80 81")),
        (f"ingressDeny: [{{{WEB}, fromCIDR: [192.0.2.0/24]}}]", flows("web office")),
        ("ingressDeny: [{fromCIDR: [ten]}]", flows("office")),
        ("ingressDeny: [{fromEndpoints: [{matchLabels: {app: null}}]}]", flows("web")),
        ("ingressDeny: [{fromEndpoints: [{matchLabel: {app: web}}]}]", flows("web bank")),
        ("ingressDeny: [{icmps: [{fields: [{type: Ping}]}]}]", flows(ports="ping")),
        (f"ingressDeny: [{{fromMoon: [a], toPorts: [{{ports: [{HTTP}]}}]}}]", flows(ports="80")),
        (f"ingressDenny: [{{{WEB}}}]", flows("web")),
        (f"ingress: [{{{WEB}, toPorts: [{KAFKA}], authentication: {{mode: required}}}}]", flows("web", "81")),
        (f"ingress: [{{{WEB}, toPorts: [{{ports: [{HTTP}], originatingTLS: {{}}}}]}}]", flows("web", "80")),
        ("ingress: [{fromRequires: [{matchLabels: {app: web}}]}]", flows("bank")),
    ],
)
def test_partly_invalid_policy_keeps_denials_despite_allow_all_policy(spec, denied):
    best, *smaller = (flows() - passing(reduced(written(spec), level), OPEN) for level in range(FORM_COUNT))
    assert best == denied
    assert all(denied <= each for each in smaller)


def test_traffic_of_unenforceable_tls_rule_is_denied_despite_wider_allow():
    port = f"{{ports: [{HTTP}], originatingTLS: {{secret: {{name: ca}}}}, rules: {{http: [{{path: '(?=a)'}}]}}}}"
    assert flows() - passing(json.dumps(written(f"ingress: [{{{WEB}, toPorts: [{port}]}}]")), OPEN) == flows(
        "web", "80"
    )


def test_network_policy_isolates_egress_even_if_its_only_egress_rule_is_dropped():
    document = reduced(network_policy(policyTypes=None, ingress=[{}], egress=[{"to": [{"ipBlock": {"cidr": "ten"}}]}]))
    assert (passing(document), passing(document, egress=True)) == (flows(), set())


def test_invalid_selector_isolates_namespace_only_for_new_namespaced_policy():
    source = cnp(endpointSelector={"matchLabel": {"app": "db"}})
    assert passing(reduced(source)) == set()
    assert reduced(source, has_previous=True) is None
    assert reduced(manifest("cilium.io/v2", CCNP, "all", spec=source["spec"])) is None


@pytest.mark.parametrize("level", range(FORM_COUNT))
def test_partly_invalid_cidr_group_still_denies_but_never_allows(level):
    group = reduced(manifest("cilium.io/v2", GROUP, "g", spec={"externalCIDRs": ["192.0.2.0/24"]}), level)
    rules = [{"fromCIDRSet": [{"cidrGroupRef": "g"}]}]
    assert passing(group, json.dumps(cnp(ingress=rules))) == set()
    assert passing(group, json.dumps(cnp(ingressDeny=rules)), OPEN) == flows("web bank")
    unreadable = load_policy(PolicyObject(GROUP, "", "g", group.replace(LEFT_OUT, "other")))
    assert unreadable.problem
    assert unreadable.policy == parse_policies(group)[0].policy


def damaged(value):
    """Yield a value with each of its parts replaced in several ways."""
    yield from (None, "a b", 7, [], [None], {"x": {}})
    if isinstance(value, dict):
        yield from ({**value, key: each} for key in value for each in damaged(value[key]))
    elif isinstance(value, list):
        yield from ([each, *value[1:]] for each in damaged(value[0]))


@pytest.mark.parametrize(
    "source",
    [
        cnp(ingressDeny=cnp()["spec"]["ingress"], enableDefaultDeny={"egress": False}),
        network_policy(ingress=[{"from": [{"podSelector": {"matchLabels": {"a": "b"}}}], "ports": [{"port": 1}]}]),
    ],
)
def test_malformed_policy_is_trimmed_to_valid_policy_with_list_of_dropped_parts(source):
    refused = [each for each in damaged(source) if key_of(each, "default") and not canonical(each, "default")]
    documents = [document for each in refused for level in (0, 2) if (document := reduced(each, level))]
    assert len(documents) > len(refused) > 40
    for document in documents:
        assert parse_policies(document)[0].document == document
        assert read_annotation(document, LEFT_OUT), document
