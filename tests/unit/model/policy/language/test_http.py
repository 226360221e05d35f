"""Parsing of HTTP and TLS rules, and the warnings about them."""

import pytest

from cilia.contracts.layer7 import HeaderMatch, HeaderMismatch, HttpRule, Layer7Rule, SecretRef, TlsContext
from cilia.contracts.migration import Support
from cilia.manifests.errors import BadPolicy
from cilia.manifests.texts import read_documents
from cilia.migration.objects import check_objects
from cilia.model.policy.engine.rules import PortRange
from cilia.model.policy.language.http_warnings import overlap_warnings
from cilia.model.policy.language.parse import CCNP, CNP, decode_object, parse_policies
from cilia.model.policy.language.warnings import policy_warnings
from tests.unit.model.policy.http_rules import http, on, secret
from tests.unit.model.policy.mesh import app
from tests.unit.model.policy.names import listed, policy, row

TO_WEB, TO_ALL_PODS = {"toEndpoints": [app("web")]}, {"toEndpoints": [{}]}
LIMITED, TO_PREFIX = http(path="/a"), {"toCIDR": ["192.0.2.0/24"]}


def test_l7_rule_is_parsed_with_secrets_defaulting_to_policy_namespace():
    request = {"method": "GET", "path": r"/\pL+", "host": "a", "headers": ["A: 1 2", "B 3", "C"]}
    rule = on(
        rules={"http": [request | {"headerMatches": [{"name": "D", "mismatch": "ADD"} | secret()]}]},
        serverNames=["*.Example.com."],
        terminatingTLS=secret() | {"certificate": "c", "privateKey": "k"},
        originatingTLS=secret(namespace="other") | {"trustedCA": "t"},
    )
    own = SecretRef("shop", "key")
    added = HeaderMatch("D", "", own, HeaderMismatch.ADD)
    headers = HeaderMatch("A", "1 2"), HeaderMatch("B", "3"), HeaderMatch("C"), added
    assert parse_policies(row(rule).document)[0].policy.specs[0].rules[0].layer7 == Layer7Rule(
        http=(HttpRule("GET", r"/\pL+", "a", headers),),
        server_names=("*.example.com",),
        terminating=TlsContext(own, "c", "k"),
        originating=TlsContext(SecretRef("other", "key"), trusted_ca="t"),
    )


@pytest.mark.parametrize(
    ("rule", "message"),
    [
        (http(path="(?=a)"), "path: .* RE2"),
        (http(host=r"(a)\1"), "host: .* RE2"),
        (http(path=".{1000}.{1000}"), "path: .* instructions"),
        (http(method="a" * 9000), "method: .* 9,000 characters"),
        *((http(headers=[each]), "with a space") for each in ("A:b", "A:", "A: ")),
        (http(headers=[""]), "header name"),
        (http(headers=[":path /"]), "pseudo-header"),
        (http(headers=["A: b\n"]), "control characters"),
        (http(headers=["A: " + "é" * 5000]), "bytes"),
        (http(headerMatches=[{"name": "Host", "value": "a", "mismatch": "REPLACE"}]), "cannot be changed"),
        (http(headerMatches=[{"name": "a", "value": 1}]), "value: 1: must be a string"),
        (http(headerMatches=[{"name": "a", "secret": "b"}]), "secret: 'b': must be a mapping"),
        (http(headerMatches=[{"name": each, "value": "1", "mismatch": "ADD"} for each in "abcdefg"]), "more than 6"),
        (http(headers=["A: " + "b" * 1000] * 201), "more than 200,000 bytes"),
        (on(serverNames=["a.test:443"]), "not a valid server name"),
        (on(terminatingTLS=secret("a/b")), "not a valid name"),
        (on(terminatingTLS=secret(namespace="A")), "not a valid namespace"),
        (on(terminatingTLS=secret() | {"privateKey": "-----BEGIN KEY"}), "privateKey: must be the name"),
        (on(originatingTLS=secret(), rules={"dns": listed("*")}), "combined with TLS"),
        (on(ports=[], rules={"http": [{}]}), "need ports"),
        (on(ports=[{"port": "443", "protocol": "UDP"}], serverNames=["a"]), "TCP only"),
    ],
)
def test_unenforceable_l7_rule_is_rejected_or_allows_nothing_if_already_stored(rule, message):
    with pytest.raises(BadPolicy, match=message):
        parse_policies(row(rule).document)
    stored = decode_object(row(rule, on(22)))
    assert stored.unenforced[0].startswith("spec.egress[0].toPorts[0]")
    loses_protection = "mismatch" in str(rule) or "originatingTLS" in str(rule)
    first = (True, None, None) if loses_protection else (False, (), None)
    assert [(each.deny, each.peers, each.layer7) for each in stored.policy.specs[0].rules] == [
        first,
        (False, None, None),
    ]


def test_a_secret_of_a_clusterwide_policy_needs_a_namespace():
    with pytest.raises(BadPolicy, match="secret: needs a namespace"):
        parse_policies(row(on(terminatingTLS=secret())).document.replace(CNP, CCNP))


@pytest.mark.parametrize("rule", [on(rules={"http": []}), on(serverNames=[])])
def test_empty_l7_rule_list_is_l4_allow_with_warning(rule):
    assert policy(rule) == policy(on())
    assert "restricts nothing" in policy_warnings(CNP, row(rule).document)[0]


def test_tls_server_names_without_a_protocol_open_only_tcp_with_a_warning():
    rule = on(ports=[{"port": "443", "endPort": 444}], serverNames=["a"])
    assert [each.ports for each in policy(rule).specs[0].rules] == [(PortRange(6, 443, 444),)]
    assert "only TCP" in policy_warnings(CNP, row(rule).document)[0]


@pytest.mark.parametrize(
    ("one", "other", "words"),
    [
        (LIMITED | TO_WEB, on(), "restrict nothing"),
        (LIMITED | TO_WEB, TO_ALL_PODS, "restrict nothing"),
        (LIMITED | {"toFQDNs": listed("a.test")}, {"toFQDNs": listed("*.test")}, "restrict nothing"),
        (LIMITED | {"toFQDNs": listed("a.test")}, {"toEntities": ["world"]}, "restrict nothing"),
        (LIMITED | TO_PREFIX, {"toEntities": ["world"]}, "restrict nothing"),
        (LIMITED | TO_PREFIX, {"toCIDR": ["192.0.0.0/8"]}, "restrict nothing"),
        (LIMITED | TO_PREFIX, {"toCIDRSet": [{"cidr": "192.0.0.0/8", "except": ["192.0.0.0/16"]}]}, ""),
        (LIMITED | TO_ALL_PODS, TO_WEB, ""),
        (LIMITED, on(81), ""),
        (http(), on(), ""),
        (http(), http(path="/"), ""),
        (http(), on(serverNames=["a"]), "requires TLS"),
        (on(terminatingTLS=secret()), on(serverNames=["a"]), "are decrypted"),
        (on(terminatingTLS=secret(), serverNames=["b"]), on(serverNames=["a"]), ""),
        (on(terminatingTLS=secret()), on(terminatingTLS=secret("b")), "differ in terminatingTLS"),
        (http(), on(originatingTLS=secret()), "differ in originatingTLS"),
    ],
)
def test_overlapping_l7_rules_cause_one_warning(one, other, words):
    found = [text for texts in overlap_warnings([policy(one, other)]).values() for text in texts]
    assert [words in text for text in found] == ([True] if words else [])


def test_migration_report_lists_requirements_for_envoy_and_cross_namespace_secret():
    text = row(on(terminatingTLS=secret(namespace="kube-system"))).document
    envoy, shared = check_objects(read_documents(text, "a.json"))
    assert envoy.support is shared.support is Support.DIFFERENT
    assert "need Envoy" in envoy.detail
    assert "shared_secret_namespaces lists kube-system" in shared.detail
