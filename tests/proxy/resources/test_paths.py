"""Envoy changes a path only where the path decides what happens to the request."""

import pytest
from msgspec.structs import replace

from cilia.contracts.layer7 import HeaderMatch, HeaderMismatch, Unmatched
from tests.proxy.resources.peers import ask, read_until, request, status
from tests.proxy.resources.rig import allow

UNUSUAL = ("/bucket/a//b", "/api/queues/%2F/q", "/a/../b", "/a/..;x/%2e%2e;/b", "/%61{|}\\%5c%00%c3%A4%", "//")


@pytest.mark.parametrize(
    ("rules", "unmatched"),
    [
        ([allow()], Unmatched.DENY),
        ([allow(method="GET", host="a.test")], Unmatched.DENY),
        ([allow(), allow(path="/a")], Unmatched.DENY),
        ([allow(path="/a")], Unmatched.ALLOW),
        ([replace(allow(path="/.*"), raw_paths=True)], Unmatched.DENY),
    ],
)
def test_envoy_forwards_url_path_unchanged_if_no_rule_depends_on_it(rig, port, server, rules, unmatched):
    rig.apply(port, *rules, unmatched=unmatched)
    assert {status(rig, port, each) for each in UNUSUAL} == {200}
    assert tuple(each.split()[1].decode() for each in server.requests) == UNUSUAL


def test_adding_first_http_path_rule_normalises_paths_on_open_connections(rig, port, server):
    rig.apply(port, allow())
    with rig.connect(port) as client:
        assert ask(client, "/public/../admin") == 200
        rig.apply(port, allow(path="/public/.*"))
        assert [ask(client, each) for each in ("/public/../admin", "/admin/..//public/a")] == [403, 200]
        assert server.requests[-1].startswith(b"GET /public/a ")
        client.sendall(request("/public/..%2Fadmin?a"))
        assert b"\r\nlocation: /admin?a\r\n" in read_until(client)


def test_unusual_url_path_cannot_bypass_http_header_action(rig, port, server):
    rig.apply(port, allow(), allow(path="/a", headers=(HeaderMatch("role", "guest", mismatch=HeaderMismatch.REPLACE),)))
    assert status(rig, port, "/b/../a", headers=[("role", "admin")]) == 200
    assert b"role: guest" in server.requests[-1]
