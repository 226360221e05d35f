"""Rules see all values of a repeated header, with each Envoy and without a runtime switch."""

import pytest

from cilia.contracts.layer7 import HeaderMatch, HeaderMismatch
from laboratory.wait import block_until
from tests.proxy.resources.peers import status
from tests.proxy.resources.rig import allow
from tests.proxy.resources.rig import each_tested_envoy as each_tested_envoy


@pytest.mark.parametrize("path", ["/a", "/b/../a"])
def test_one_allowed_value_of_a_repeated_header_lets_no_other_pass(rig, port, server, path):
    def ask(path, *roles):
        return status(rig, port, path, headers=[("Role", each) for each in roles])

    assert "match_headers_individually" not in (rig.directory / "envoy.json").read_text()
    one, both = (HeaderMatch("role", each) for each in ("user", "x,y"))
    rig.apply(port, allow(path="/a", headers=(one,)), allow(path="/both", headers=(both,)), allow(path="/open"))
    assert [ask(path, "user"), ask(path), ask(path, "admin")] == [200, 403, 403]
    assert [ask(path, "user", "admin"), ask(path, "admin", "user"), ask(path, "user", "")] == [403] * 3
    assert [ask("/both", "x", "y"), ask("/both", "x"), ask("/open", "user", "admin")] == [200, 403, 200]
    assert b"Role: user\r\nRole: admin\r\n" in server.requests[-1]


def test_repeated_header_with_one_expected_value_is_logged_as_a_mismatch(rig, port, server):
    rig.apply(port, allow(headers=(HeaderMatch("role", "user", mismatch=HeaderMismatch.LOG),)))
    for count, roles in enumerate((["user"], ["user", "admin"], []), 1):
        assert status(rig, port, headers=[("Role", each) for each in roles]) == 200
        block_until(lambda count=count: len(rig.logged(port)) == count)
    assert [each.head.action for each in rig.logged(port)] == ["allow", "audit", "audit"]
