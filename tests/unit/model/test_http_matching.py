"""Tests HTTP rule matching by example. tests/proxy compares the same code with a real Envoy."""

import pytest

from cilia.contracts.layer7 import HeaderMatch, HttpRule, Layer7, Layer7Rule, SecretRef
from cilia.model.http.matching import Request, match_request, normalise_path


def policy_of(**conditions):
    return Layer7((Layer7Rule(http=(HttpRule(**conditions),)),))


@pytest.mark.parametrize("path", ["/a/../b", "/a/%2e%2E/b", "/a\\..\\b", "/a/..;x/b", "//%62", "/../b"])
def test_http_rule_matching_normalizes_path_but_not_query_string(path):
    assert normalise_path(f"{path}?{path}") == f"/b?{path}"


@pytest.mark.parametrize("path", ["/a%2Fb", "/%00", "/a#b", "/ä", "a", "/%2e%2e;/b"])
def test_ambiguous_http_path_is_denied_even_by_rule_matching_every_path(path):
    assert match_request(policy_of(path=".*"), Request(path=path)).is_refused


def test_http_path_regex_matches_whole_path_including_query():
    allowed = [path for path in ("/a", "/ab", "/a?x") if match_request(policy_of(path="/a"), Request(path=path)).rule]
    assert allowed == ["/a"]


@pytest.mark.parametrize(
    ("secrets", "expected"),
    [({}, ["spare"]), ({"n/s": {"a": b"real"}}, ["real"]), ({"n/s": {}}, []), (None, ["spare", "real"])],
)
def test_http_header_match_uses_literal_value_if_secret_is_missing(secrets, expected):
    policy = policy_of(headers=(HeaderMatch("Key", "spare", SecretRef("n", "s")),))
    matches = {value: match_request(policy, Request(headers={"key": value}), secrets) for value in ("spare", "real")}
    assert [value for value, match in matches.items() if match.rule] == expected
