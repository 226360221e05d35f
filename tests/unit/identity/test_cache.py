from collections.abc import Sequence

import msgspec
import pytest

from cilia.contracts.ids import EndpointId, Identity, NodeName, Revision
from cilia.contracts.keys import Keys
from cilia.contracts.tables import (
    ENDPOINTS,
    IDENTITIES,
    PREFIXES,
    Endpoint,
    EndpointKey,
    IdentityRow,
    Node,
    PolicyObject,
    PrefixRow,
)
from cilia.store.replica.cache import RowChange
from services.identity.address_labels import prefix_labels
from services.identity.cache import Change, IdentityCache
from services.identity.errors import BadField
from tests.unit.model.policy import names

KEYS = Keys("test")
WEB = "k8s:app=web;k8s:io.kubernetes.pod.namespace=default;"


def endpoint(identity: int, number: int = 7) -> Endpoint:
    return Endpoint(NodeName("n1"), EndpointId(number), Identity(identity), "10.0.0.9")


def put_endpoint(cache: IdentityCache, row: Endpoint, revision: int) -> object:
    return cache.put(KEYS.endpoint(row.node, row.id), msgspec.json.encode(row), Revision(revision))


def put_identity(cache: IdentityCache, number: int, canonical: str, revision: int) -> Sequence[Change]:
    return tuple(cache.put(KEYS.identity(Identity(number)), canonical.encode(), Revision(revision)))


def test_identity_is_published_with_sorted_labels() -> None:
    cache = IdentityCache(KEYS)
    change = put_identity(cache, 300, WEB, 5)
    labels = ("k8s:app=web", "k8s:io.kubernetes.pod.namespace=default")
    assert change == (RowChange(IDENTITIES, Identity(300), IdentityRow(labels)),)
    assert cache.identity_of(WEB) == 300


def test_identity_counts_as_unused_without_endpoint_or_reference_key() -> None:
    cache = IdentityCache(KEYS)
    put_identity(cache, 300, WEB, 5)
    assert cache.unused() == {300: 5}
    put_endpoint(cache, endpoint(300), 6)
    cache.put(KEYS.identity_ref(Identity(300), "n1"), b"", Revision(7))
    assert cache.unused() == {}
    cache.delete(KEYS.endpoint(NodeName("n1"), EndpointId(7)))
    assert cache.unused() == {}
    cache.delete(KEYS.identity_ref(Identity(300), "n1"))
    assert cache.unused() == {300: 5}


def test_endpoint_identity_change_leaves_only_new_identity_in_use() -> None:
    cache = IdentityCache(KEYS)
    put_identity(cache, 300, WEB, 5)
    put_identity(cache, 301, "k8s:app=db;", 6)
    put_endpoint(cache, endpoint(300), 7)
    put_endpoint(cache, endpoint(301), 8)
    assert cache.unused() == {300: 5}


def test_duplicate_etcd_event_counts_identity_reference_once() -> None:
    cache = IdentityCache(KEYS)
    put_identity(cache, 300, WEB, 5)
    for revision in (6, 7):
        cache.put(KEYS.identity_ref(Identity(300), "n1"), b"", Revision(revision))
        put_endpoint(cache, endpoint(300), revision)
    assert cache.count_users(Identity(300)) == 2


def test_identity_cache_publishes_endpoint_deletion_with_endpoint_key() -> None:
    change = IdentityCache(KEYS).delete(KEYS.endpoint(NodeName("n1"), EndpointId(7)))
    assert change == (RowChange(ENDPOINTS, EndpointKey(NodeName("n1"), EndpointId(7)), None),)


PREFIX, NUMBER = "10.0.0.0/8", Identity((1 << 24) + 5)


def name_prefix(cache: IdentityCache, *prefixes: str) -> None:
    row = PolicyObject("NetworkPolicy", "shop", "p", "{}", prefixes=prefixes)
    cache.put(KEYS.policy("NetworkPolicy/shop/p"), msgspec.json.encode(row), Revision(9))


def test_dns_server_cidr_in_policy_requires_cidr_identity() -> None:
    cache, stored = IdentityCache(KEYS), names.row({"toCIDR": [PREFIX], **names.ANY_LOOKUP})
    cache.put(KEYS.policy("CiliumNetworkPolicy/shop/p"), msgspec.json.encode(stored), Revision(9))
    assert cache.missing_label_sets() == (prefix_labels(PREFIX),)


def test_cidr_is_published_until_its_identity_is_marked_for_gc() -> None:
    cache = IdentityCache(KEYS)
    changes = put_identity(cache, NUMBER, prefix_labels(PREFIX), 5)
    assert RowChange(PREFIXES, PREFIX, PrefixRow(NUMBER)) in changes
    mark = KEYS.identity_unused(NUMBER)
    assert cache.put(mark, b"", Revision(6)) == (RowChange(PREFIXES, PREFIX, None),)
    assert cache.delete(mark) == (RowChange(PREFIXES, PREFIX, PrefixRow(NUMBER)),)
    assert RowChange(PREFIXES, PREFIX, None) in cache.delete(KEYS.identity(NUMBER))
    assert cache.delete(mark) == ()


def test_cidr_identity_is_in_use_while_policy_references_it() -> None:
    cache = IdentityCache(KEYS)
    put_identity(cache, NUMBER, prefix_labels(PREFIX), 5)
    assert cache.unused() == {NUMBER: 5}
    name_prefix(cache, PREFIX, "fd00::/8")
    assert cache.unused() == {}
    assert cache.missing_label_sets() == (prefix_labels("fd00::/8"),)
    cache.put(KEYS.identity_unused(NUMBER), b"", Revision(6))
    assert set(cache.missing_label_sets()) == {prefix_labels(PREFIX), prefix_labels("fd00::/8")}
    cache.delete(KEYS.policy("NetworkPolicy/shop/p"))
    assert cache.unused() == {NUMBER: 5}
    assert cache.missing_label_sets() == ()


OF_NODE = Identity((2 << 24) + 5)
LABELS = "node:zone=a;reserved:remote-node=;"


def put_node(cache: IdentityCache, name: str, address: str, *labels: str) -> Sequence[Change]:
    row = Node(NodeName(name), address, labels=labels, pod_cidrs=("10.244.1.0/26", "fd00:244:0:1::/64"))
    return tuple(cache.put(KEYS.node(NodeName(name)), msgspec.json.encode(row), Revision(9)))


def test_node_addresses_get_identity_derived_from_node_labels() -> None:
    cache = IdentityCache(KEYS)
    put_node(cache, "n1", "192.0.2.1", "zone=a")
    assert cache.missing_label_sets() == (LABELS,)
    changes = put_identity(cache, OF_NODE, LABELS, 5)
    addresses = ("192.0.2.1/32", "10.244.1.1/32", "fd00:244:0:1::1/128")
    assert changes[1:] == tuple(RowChange(PREFIXES, each, PrefixRow(OF_NODE)) for each in addresses)
    assert cache.unused() == {}
    assert put_node(cache, "n1", "192.0.2.1", "zone=a") == ()
    assert set(cache.delete(KEYS.node(NodeName("n1")))) == {RowChange(PREFIXES, each, None) for each in addresses}
    assert cache.unused() == {OF_NODE: 5}


def test_a_node_without_labels_has_no_identity_of_its_own() -> None:
    cache = IdentityCache(KEYS)
    assert put_node(cache, "n1", "192.0.2.1") == ()
    assert cache.missing_label_sets() == ()


def test_node_identity_overrides_cidr_identity_while_node_exists() -> None:
    cache = IdentityCache(KEYS)
    put_identity(cache, NUMBER, prefix_labels("192.0.2.1/32"), 5)
    put_identity(cache, OF_NODE, LABELS, 6)
    name_prefix(cache, "192.0.2.1/32")
    assert RowChange(PREFIXES, "192.0.2.1/32", PrefixRow(OF_NODE)) in put_node(cache, "n1", "192.0.2.1", "zone=a")
    assert RowChange(PREFIXES, "192.0.2.1/32", PrefixRow(NUMBER)) in put_node(cache, "n1", "192.0.2.1")


def test_node_reusing_address_keeps_identity_when_old_node_is_deleted() -> None:
    cache = IdentityCache(KEYS)
    put_identity(cache, OF_NODE, LABELS, 5)
    put_node(cache, "n1", "192.0.2.1", "zone=a")
    put_node(cache, "n2", "192.0.2.1", "zone=a")
    gone = cache.delete(KEYS.node(NodeName("n1")))
    assert RowChange(PREFIXES, "192.0.2.1/32", PrefixRow(OF_NODE)) in gone


@pytest.mark.parametrize("text", ["10.0.0.1/8", "0.0.0.0/0", "::/0", "ten", ""])
def test_invalid_cidr_is_rejected_when_deriving_labels(text: str) -> None:
    with pytest.raises(BadField, match="prefixes"):
        prefix_labels(text)


def test_reassigned_identity_id_no_longer_matches_old_labels() -> None:
    cache = IdentityCache(KEYS)
    put_identity(cache, 300, WEB, 5)
    cache.delete(KEYS.identity(Identity(300)))
    put_identity(cache, 301, WEB, 9)
    assert cache.identity_of(WEB) == 301
    cache.delete(KEYS.identity(Identity(300)))
    assert cache.identity_of(WEB) == 301
