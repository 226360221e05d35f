import pytest
from msgspec.structs import replace

from cilia.contracts.tables import PolicyObject
from services.policy.resolution import parse_cache
from services.policy.resolution.parse_cache import ParseCache

DOCUMENT = """{"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": {"name": "%s"},
 "spec": {"endpointSelector": {}, "ingress": [{}]}}"""


def row(name: str) -> PolicyObject:
    return PolicyObject("CiliumNetworkPolicy", "default", name, DOCUMENT % name)


def test_policy_parse_cache_keeps_newest_documents_within_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(parse_cache, "LIMIT", 3 * len(row("a").document))
    cache = ParseCache()
    first = {name: cache.read(row(name)) for name in "abc"}
    assert all(cache.read(row(name)) is parsed for name, parsed in first.items())
    cache.read(row("d"))
    assert cache.read(row("c")) is first["c"]
    assert cache.read(row("a")) is not first["a"]


def test_policy_parse_cache_keeps_oversized_document_until_next_read(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(parse_cache, "LIMIT", 10)
    cache = ParseCache()
    first = cache.read(row("a"))
    assert cache.read(row("a")) is first
    cache.read(row("b"))
    assert cache.read(row("a")) is not first


def test_policy_parse_cache_keeps_one_version_of_an_edited_policy(monkeypatch):
    monkeypatch.setattr(parse_cache, "LIMIT", 3 * len(row("a").document))
    cache = ParseCache()
    other, original = cache.read(row("b")), cache.read(row("a"))
    for direction in ("egress", "ingress") * 5:
        edited = replace(row("a"), document=row("a").document.replace("ingress", direction))
        assert (cache.read(edited).policy == original.policy) == (direction == "ingress")
    assert cache.read(row("a")) is not original
    assert cache.read(row("b")) is other


def test_policy_parse_cache_does_not_parse_a_document_that_is_applied_again():
    cache = ParseCache()
    assert cache.read(row("a")) is cache.read(replace(row("a"), author="other", applied_ns=1))
