"""Tests the policy fields serverNames, terminatingTLS and originatingTLS with a real Envoy."""

import socket
import ssl

import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa

from cilia.contracts.layer7 import HttpRule, Layer7Rule, Unmatched
from laboratory.wait import block_until
from tests.proxy.resources.certificates import CA, Authority, context, handshake, serving
from tests.proxy.resources.peers import accept, ask, read_until, status
from tests.proxy.resources.rig import SERVER, allow

OWN, TRUST = context("own"), context("ca")
SECRETS = {"ns/own": CA.issue("proxy") | CA.trust, "ns/ca": CA.trust}
with_and_without_http = pytest.mark.parametrize("http", [(), (HttpRule(path="/"),)], ids=["tcp", "http"])


def certificate_name(rig, port, name):
    with handshake(rig.connect(port), name) as client:
        return client.getpeercert()["subjectAltName"][0][1]


def test_only_tls_connections_with_allowed_sni_reach_server(rig, port, server):
    server.tls = serving("server")
    rig.apply(port, Layer7Rule(server_names=("a.test", "*.b.test", "**.c.test")))
    for name in ("b.test", "x.y.b.test", "c.test", "aXtest", "a.test.evil", "", None):
        assert status(rig, port, name=name) == 0
    assert not server.clients
    for name in ("a.test", "A.Test", "a.test.", "x.b.test", "x.y.c.test"):
        assert status(rig, port, name=name) == 200
    block_until(lambda: ("deny", "b.test") in {(each.head.action, each.server_name) for each in rig.logged(port)})


def test_ending_audit_mode_closes_only_tls_connections_with_disallowed_sni(rig, port, server):
    server.tls = serving("server")
    rig.apply(port, Layer7Rule(1, server_names=("a.test",)), unmatched=Unmatched.AUDIT)
    with handshake(rig.connect(port), "a.test") as allowed, handshake(rig.connect(port), "b.test") as audited:
        assert ask(audited) == 200
        rig.apply(port, Layer7Rule(2, server_names=("a.test",)))
        assert read_until(audited) == b""
        assert ask(allowed) == status(rig, port, name="a.test") == 200
    expected = {("allow", 1), ("audit", 0), ("allow", 2)}
    block_until(lambda: {(each.head.action, each.head.cookie) for each in rig.logged(port)} == expected)


def test_envoy_forwards_tcp_half_close_under_non_http_rule(rig, port, listening):
    rig.apply(port, Layer7Rule())
    with rig.connect(port) as client, accept(listening) as server:
        client.shutdown(socket.SHUT_WR)
        assert read_until(server) == b""
        server.sendall(b"late")
        assert read_until(client, b"late") == b"late"


@with_and_without_http
def test_tls_termination_uses_renewed_certificate_without_envoy_listener_change(rig, port, server, http):
    rule = Layer7Rule(http=http, terminating=OWN)
    rig.apply(port, rule, secrets=SECRETS)
    modified = rig.statistic("listener_manager.listener_modified")
    with handshake(rig.connect(port), "a.test") as client:
        rig.apply(port, rule, secrets={"ns/own": CA.issue("renewed")})
        assert (ask(client), ask(client, "/b")) == (200, 403 if http else 200)
    assert certificate_name(rig, port, "") == "renewed"
    assert status(rig, port) == 0
    assert rig.statistic("listener_manager.listener_modified") == modified


def test_tls_termination_uses_certificate_of_most_specific_server_name(rig, port, server):
    server.tls = serving("server")
    names = {"any": (), "wildcard": ("*.test",), "exact": ("a.test", "c.test")}
    rules = [Layer7Rule(server_names=each, terminating=context(name)) for name, each in names.items()]
    rig.apply(port, *rules, Layer7Rule(server_names=("c.*",)), secrets={f"ns/{name}": CA.issue(name) for name in names})
    assert [certificate_name(rig, port, name) for name in ("x", "b.test", "a.test", "c.test")] == [*names, "exact"]


def test_tls_termination_with_a_trusted_ca_requires_a_client_certificate(rig, port, server):
    rig.apply(port, Layer7Rule(terminating=context("own", trusted_ca="ca.crt")), secrets=SECRETS)
    secrets = (CA.issue("client"), Authority().issue("client"), None)
    assert [status(rig, port, name="a.test", secret=each) for each in secrets] == [200, 0, 0]


@with_and_without_http
def test_tls_origination_verifies_allowed_server_name_and_ca(rig, port, server, http):
    server.tls, names, failure = serving("a.test"), [], 503 if http else 0
    server.tls.sni_callback = lambda _, name, __: names.append(name)
    rule = Layer7Rule(http=http, server_names=("*.test",), terminating=OWN, originating=TRUST)
    rig.apply(port, rule, secrets=SECRETS)
    assert status(rig, port, name="a.test", host="b.test") == 200
    assert [status(rig, port, name="b.test", host="a.test") for _ in range(2)] == [failure] * 2
    assert names == ["a.test", "b.test", "b.test"]
    rig.apply(port, rule, secrets=SECRETS | {"ns/ca": Authority().trust})
    block_until(lambda: not rig.run(rig.server, "ss", "-Htn", f"sport = {port}"))
    assert status(rig, port, name="a.test") == failure


def test_tls_origination_for_plain_http_verifies_server_against_host_header(rig, port, server):
    server.tls = serving("a.test", SERVER[4])
    server.tls.verify_mode = ssl.CERT_REQUIRED
    rig.apply(
        port, Layer7Rule(http=(HttpRule(path="/a"),), originating=OWN), unmatched=Unmatched.AUDIT, secrets=SECRETS
    )
    expected = {"a.test:443": 200, SERVER[4]: 200, "b.test": 503, "10.9.9.9": 503, "": 503}
    assert {host: status(rig, port, host=host) for host in expected} == expected
    assert server.was_encrypted


@pytest.mark.parametrize(("name", "expected"), [(SERVER[4], 200), ("a.test", 0)])
def test_tls_origination_without_server_name_verifies_ip(rig, port, server, name, expected):
    server.tls = serving(name)
    rig.apply(port, Layer7Rule(originating=TRUST), secrets=SECRETS)
    assert status(rig, port) == expected


@with_and_without_http
def test_tls_origination_without_ca_never_falls_back_to_cleartext(rig, port, server, http):
    rules = Layer7Rule(http=http, originating=TRUST), allow()
    (problem,) = rig.apply(port, *rules, unmatched=Unmatched.AUDIT, secrets={"ns/ca": CA.issue("client")})
    assert "ns/ca has no item ca.crt" in problem
    assert status(rig, port) == 403
    rig.apply(port, rules[0], unmatched=Unmatched.AUDIT)
    assert status(rig, port) == (403 if http else 0)
    assert not server.clients


def test_invalid_tls_secrets_disable_only_their_rules_across_restart(rig, port, server):
    bad = {
        "is missing": None,
        "does not match": CA.issue("a") | {"tls.key": CA.issue("b")["tls.key"]},
        "2048 bits": CA.issue("a", key=rsa.generate_private_key(65537, 1024)),
        "P-256": CA.issue("a", key=ed25519.Ed25519PrivateKey.generate()),
        "has expired": CA.issue("a", days=-1),
        "not valid PEM": CA.issue("a") | {"tls.key": b"hunter2"},
    }
    names = [f"n{number}" for number in range(30)]
    rules = [Layer7Rule(http=(HttpRule(),), server_names=(name,), terminating=context(name)) for name in names]
    good = {f"ns/{name}": CA.issue(name) for name in names}
    mixed = good | dict(zip(good, bad.values(), strict=False))
    problems = rig.apply(port, *rules, secrets={name: items for name, items in mixed.items() if items})
    for name, reason in zip(good, bad, strict=False):
        assert any(name in each and reason in each for each in problems)
    rig.restart()
    assert [status(rig, port, name=name) for name in names] == [0] * 6 + [200] * 24
    assert not rig.apply(port, *rules, secrets=good)
    assert {status(rig, port, name=name) for name in names} == {200}
    text = "".join(problems) + (rig.directory / "envoy.log").read_text()
    assert not any(marker in text for marker in ("hunter2", "PRIVATE KEY"))
