"""A rule that allows more never removes another rule's TLS or header actions."""

import pytest

from cilia.contracts.layer7 import HeaderMatch, HeaderMismatch, HttpRule, Layer7Rule, SecretRef, Unmatched
from tests.proxy.resources.certificates import CA, context, serving
from tests.proxy.resources.peers import status
from tests.proxy.resources.rig import allow
from tests.proxy.resources.test_rules import values

OWN, OTHER, TRUST = context("own"), context("other"), context("ca")
SECRETS = {"ns/own": CA.issue("own") | CA.trust, "ns/other": CA.issue("other"), "ns/ca": CA.trust}
DELETE = HeaderMatch("Authorization", "none", mismatch=HeaderMismatch.DELETE)
BEARER = [("Authorization", "Bearer marker")]


def adding(value, name="added", **conditions):
    return allow(headers=(HeaderMatch(name, value, mismatch=HeaderMismatch.ADD),), **conditions)


def test_http_request_gets_the_actions_of_all_matching_rules_and_of_no_other(rig, port, server):
    hosts = (adding(str(number), "token", host=f"api.n{number}.test") for number in range(40))
    paths = adding("1"), adding("1", method="GET"), adding("2", path=r"\Q/a"), adding("3", path="/|/b")
    rig.apply(port, allow(), *hosts, *paths, allow(path="/a.*", headers=(DELETE,)))
    for path, added in ("/a", ["1", "2"]), ("/a" + "b" * 20_000, ["1"]):
        assert status(rig, port, path, host="api.n7.test", headers=BEARER) == 200
        assert [values(server.requests[-1], each) for each in ("added", "token", "authorization")] == [added, ["7"], []]


def test_http_header_cannot_be_forged_while_the_secret_that_replaces_it_is_missing(rig, port, server):
    user = HeaderMatch("user", secret=SecretRef("ns", "missing"), mismatch=HeaderMismatch.REPLACE)
    rig.apply(port, allow(headers=(user, DELETE)), unmatched=Unmatched.ALLOW)
    assert status(rig, port, headers=[("user", "marker"), *BEARER]) == 200
    assert b"marker" not in server.requests[-1]


@pytest.mark.parametrize(
    "wider",
    [
        Layer7Rule(server_names=("a.test",)),
        Layer7Rule(server_names=("a.test",), terminating=OWN),
        Layer7Rule(server_names=("a*.test",), terminating=OTHER),
        Layer7Rule(http=(HttpRule(),), server_names=("a.test",), terminating=OTHER),
    ],
)
def test_wider_tls_rule_keeps_header_actions_of_narrower_rule(rig, port, server, wider):
    server.tls = serving("a.test")
    http = (HttpRule(path="/a", headers=(DELETE,)),)
    rig.apply(port, wider, Layer7Rule(0, 0, http, ("*.test",), OWN, TRUST), secrets=SECRETS)
    for path, expected in ("/a", []), ("/b", ["Bearer marker"]):
        assert status(rig, port, path, name="a.test", headers=BEARER) == 200
        assert (server.was_encrypted, values(server.requests[-1], "authorization")) == (True, expected)
        assert b"x-cilia" not in server.requests[-1]
    assert status(rig, port, "/b", name="b.test") == 403


def test_tls_origination_applies_to_requests_allowed_by_other_rules(rig, port, server):
    server.tls = serving("a.test")
    rig.apply(port, allow(), Layer7Rule(http=(HttpRule(path="/a"),), originating=TRUST), secrets=SECRETS)
    assert (status(rig, port, "/b"), server.was_encrypted) == (200, True)


@pytest.mark.parametrize(
    "rule",
    [Layer7Rule(terminating=OWN, originating=TRUST), Layer7Rule(terminating=context("own", trusted_ca="ca.crt"))],
)
def test_cleartext_cannot_bypass_tls_origination_or_client_certificate(rig, port, server, rule):
    rig.apply(port, rule, unmatched=Unmatched.ALLOW, secrets=SECRETS)
    assert (status(rig, port), server.clients) == (0, [])


@pytest.mark.parametrize("name", ["X-Forwarded-Client-Cert", "x-envoy-internal", "x-envoy-external-address"])
def test_client_supplied_proxy_header_is_stripped_before_http_rules_apply(rig, port, server, name):
    rig.apply(port, allow(path="/"), allow(headers=(HeaderMatch(name),)))
    assert [status(rig, port, path, headers=[(name, "marker")] * 2) for path in ("/", "/a")] == [200, 403]
    assert b"marker" not in server.requests[-1]


def test_cleartext_client_cannot_forge_x_forwarded_proto_https(rig, port, server):
    rig.apply(port, allow(), Layer7Rule(http=(HttpRule(),), terminating=OWN), secrets=SECRETS)
    assert status(rig, port, headers=[("X-Forwarded-Proto", "https")]) == 200
    assert values(server.requests[-1], "x-forwarded-proto") == ["http"]
