"""Verdicts and header actions of HTTP rules, and changes of them."""

from concurrent.futures import ThreadPoolExecutor
from itertools import product

import pytest

from cilia.contracts.layer7 import HeaderMatch, HeaderMismatch, SecretRef, Unmatched
from laboratory.wait import block_until
from tests.proxy.resources.peers import accept, ask, read_until, request, status
from tests.proxy.resources.rig import allow

TOKEN = SecretRef("ns", "token")
TEXT = "100% %REQ(:path)% %%ä"


def values(head, name):
    return [line.partition(": ")[2] for line in head.decode().split("\r\n") if line.lower().startswith(f"{name}:")]


def test_http_rule_change_applies_to_next_request(rig, port, server):
    rig.apply(port, allow(path="/a", cookie=7))
    with rig.connect(port) as client:
        assert [ask(client, path) for path in ("/a", "/a?x", "/b")] == [200, 403, 403]
        for unmatched, expected in ((Unmatched.AUDIT, 200), (Unmatched.ALLOW, 200), (Unmatched.DENY, 403)):
            rig.apply(port, allow(path="/b", cookie=8), unmatched=unmatched)
            assert ask(client, "/a") == expected
        assert ask(client, "/b") == 200
    block_until(lambda: len(rig.logged(port)) == 7)
    verdicts = " ".join(f"{each.head.action}:{each.head.cookie}" for each in rig.logged(port))
    assert verdicts == "allow:7 deny:0 deny:0 audit:0 allow:0 deny:0 allow:8"


def test_no_request_fails_while_http_rules_are_reordered(rig, port, server):
    def change():
        for number in range(200):
            rig.apply(port, *[allow(path="/"), allow(path=f"/{number}")][:: number % 2 or -1])

    rig.apply(port, allow(path="/"))
    with ThreadPoolExecutor() as pool, rig.connect(port) as client:
        changing = pool.submit(change)
        while not changing.done():
            assert ask(client) == status(rig, port) == 200
        changing.result()


def test_header_mismatch_actions_apply_only_to_mismatched_headers(rig, port, server):
    names = ("add", "delete", "replace", "log")
    rig.apply(
        port, allow(), allow(headers=tuple(HeaderMatch(n, TEXT, mismatch=HeaderMismatch(n.upper())) for n in names))
    )
    for sent in product(([TEXT], ["other"], []), repeat=4):
        add, delete, _, log = sent
        assert status(rig, port, headers=[(name, *each) for name, each in zip(names, sent, strict=True) if each]) == 200
        expected = [add if add == [TEXT] else [*add, TEXT], delete if delete == [TEXT] else [], [TEXT], log]
        assert [values(server.requests[-1], name) for name in names] == expected
    block_until(lambda: len(rig.logged(port)) == 81)
    assert sum(each.head.action == "audit" for each in rig.logged(port)) == 54


@pytest.mark.parametrize("value", [b"hunter2\n", b"hunter2\xff", b"hunter2" * 2000, b"", None], ids=range(5))
def test_invalid_header_secret_disables_only_its_http_rule(rig, port, server, value):
    rules = (
        allow(path="/a", headers=(HeaderMatch("key", secret=TOKEN, mismatch=HeaderMismatch.REPLACE),)),
        allow(path="/b"),
    )
    (problem,) = rig.apply(port, *rules, secrets={} if value is None else {"ns/token": {"value": value}})
    with rig.connect(port) as client:
        assert (ask(client, "/a"), ask(client, "/b")) == (403, 200)
        assert not rig.apply(port, *rules, secrets={"ns/token": {"value": b"hunter2%"}})
        assert ask(client, "/a") == 200
    assert values(server.requests[-1], "key") == ["hunter2%"]
    assert "ns/token" in problem
    assert "hunter2" not in problem + (rig.directory / "envoy.log").read_text()


def test_large_http_rule_regexes_work_despite_invalid_ones_across_restart(rig, port, server):
    paths = ("(?=a)", r"\x{100}", "/v1/[0-9a-z-]{36}/x", "/" + "[a-z]{1000}" * 11)
    assert len(rig.apply(port, *(allow(path=path) for path in paths))) == 2
    rig.restart()
    assert [status(rig, port, path) for path in (f"/v1/{'a' * 36}/x", "/" + "a" * 11000, "/a")] == [200, 200, 403]


@pytest.mark.parametrize("protocol", ["h2c", "TLS/1.2", "connect", "websocket", "h2c, websocket"])
def test_request_sent_after_http_upgrade_request_cannot_bypass_http_rules(rig, port, server, protocol):
    rig.apply(port, allow(path="/"))
    with rig.connect(port) as client:
        client.sendall(request(headers=[("Connection", "Upgrade"), ("Upgrade", protocol)]) + request("/admin"))
        assert read_until(client).startswith(b"HTTP/1.1 200")
        assert read_until(client)[9:12] in (b"403", b"")
    assert [values(each, "upgrade") for each in server.requests] == [["websocket"] if "websocket" in protocol else []]


@pytest.mark.parametrize("protocol", ["SPDY/3.1", "tcp"])
def test_non_http_protocol_passes_envoy_only_if_all_requests_are_allowed(rig, port, listening, protocol):
    offer = request(headers=[("Connection", "Upgrade"), ("Upgrade", protocol)])
    rig.apply(port, allow(path="/"))
    with rig.connect(port) as client:
        client.sendall(offer)
        assert read_until(client).startswith(b"HTTP/1.1 403")
    rig.apply(port, allow(path="/"), allow())
    with rig.connect(port) as client:
        client.sendall(offer)
        with accept(listening) as server:
            assert values(read_until(server), "upgrade") == [protocol]
            server.sendall(f"HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: {protocol}\r\n\r\ntunnel".encode())
            assert read_until(client, b"tunnel").endswith(b"\r\n\r\ntunnel")


@pytest.mark.parametrize("rule", [allow(), allow(method="CONNECT", host="b.test:443")])
def test_http_connect_method_needs_allow_all_or_explicit_rule(rig, port, listening, rule):
    rig.apply(port, allow(method=".*"), allow(method="CONNECT", host="b.test:443"))
    assert status(rig, port, "a.test:443", method="CONNECT") == 403
    rig.apply(port, rule)
    with rig.connect(port) as client:
        client.sendall(request("b.test:443", method="CONNECT"))
        with accept(listening) as server:
            assert read_until(server).startswith(b"CONNECT b.test:443")
            server.sendall(b"HTTP/1.1 200 OK\r\n\r\ntunnel")
            assert read_until(client, b"tunnel").endswith(b"\r\n\r\ntunnel")
