"""Definitions of the shared tables: the key, the row, the shard and the etcd key of each agree."""

import re
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from cilia.contracts import tables
from cilia.contracts.ids import EndpointId, Identity, NodeName
from cilia.contracts.subjects import EVERY_SHARD
from cilia.contracts.tables import (
    ADDRESSES,
    ENDPOINTS,
    FINDINGS,
    FIRST_PEER_SET,
    IDENTITIES,
    NODES,
    POLICIES,
    POOLS,
    PREFIXES,
    RESOLVED,
    STALE_NODES,
    EndpointKey,
    PodKey,
    PolicyKey,
    SubjectKey,
    Table,
    policy_cookie,
    policy_object_key,
)
from tests.unit.contracts.drawing import values_of

few = settings(max_examples=12, suppress_health_check=list(HealthCheck), deadline=None)
TABLES: list[Table[Any, Any]] = [
    NODES,
    STALE_NODES,
    POOLS,
    IDENTITIES,
    PREFIXES,
    ENDPOINTS,
    ADDRESSES,
    POLICIES,
    RESOLVED,
    FINDINGS,
]
every_table = pytest.mark.parametrize("table", TABLES, ids=lambda table: table.name)


def test_every_state_table_has_a_test_case() -> None:
    assert {id(each) for each in vars(tables).values() if isinstance(each, Table)} == {id(each) for each in TABLES}


def test_state_table_names_are_unique_valid_nats_subject_tokens() -> None:
    names = [table.name for table in TABLES]
    assert len(set(names)) == len(names)
    assert all(name.isalpha() and name.islower() for name in names)


def test_every_state_table_has_exactly_one_writing_component() -> None:
    assert {table.name: table.owner for table in TABLES} == {
        "nodes": "ipam",
        "stale": "ipam",
        "pools": "ipam",
        "identities": "identity",
        "prefixes": "identity",
        "endpoints": "identity",
        "addresses": "identity",
        "policies": "policy",
        "resolved": "policy",
        "findings": "operator",
    }


@every_table
@few
@given(data=st.data())
def test_state_shard_name_is_single_nats_subject_token_without_wildcards(
    table: Table[Any, Any], data: st.DataObject
) -> None:
    shard = table.shard(data.draw(values_of(table.key)))
    assert shard
    assert shard != EVERY_SHARD
    assert re.fullmatch(r"[a-z0-9-]+", shard)


@every_table
@few
@given(data=st.data())
def test_state_table_key_always_maps_to_same_shard(table: Table[Any, Any], data: st.DataObject) -> None:
    key = data.draw(values_of(table.key))
    assert table.shard(key) == table.shard(key)


def test_endpoint_state_is_sharded_by_node_and_pod_ips_by_identity() -> None:
    node, endpoint = NodeName("node-7"), EndpointId(9)
    assert ENDPOINTS.shard(EndpointKey(node, endpoint)) == "node-7"
    assert ADDRESSES.shard(PodKey(Identity(300), node, endpoint)) == "300"


def test_identity_table_is_spread_over_64_shards() -> None:
    assert {IDENTITIES.shard(Identity(number)) for number in range(256, 512)} == set(map(str, range(64)))


@few
@given(subject=st.integers(0, (1 << 32) - 1), data=st.data())
def test_resolved_policy_table_is_sharded_by_identity(subject: int, data: st.DataObject) -> None:
    keys = [SubjectKey(Identity(subject), data.draw(values_of(PolicyKey))) for _ in range(3)]
    assert {RESOLVED.shard(key) for key in keys} == {str(subject)}


def test_a_policy_object_is_named_by_kind_namespace_and_name() -> None:
    assert policy_object_key("NetworkPolicy", "shop", "web") == "NetworkPolicy/shop/web"
    assert policy_object_key("CiliumClusterwideNetworkPolicy", "", "all") == "CiliumClusterwideNetworkPolicy//all"


@given(st.text())
def test_policy_cookie_is_stable_nonzero_32_bit_value(key: str) -> None:
    assert 0 < policy_cookie(key) < 1 << 32
    assert policy_cookie(key) == policy_cookie(key)


def test_different_policies_have_different_cookies() -> None:
    keys = [policy_object_key("NetworkPolicy", f"n{number % 7}", f"p{number}") for number in range(2000)]
    assert len({policy_cookie(key) for key in keys}) == len(keys)


def test_policy_cookie_is_nonzero_even_when_checksum_is_zero() -> None:
    assert policy_cookie("") == 1, "crc32 of nothing is 0, which stands for the default"


def test_ids_of_policy_peer_groups_are_above_all_identity_ranges() -> None:
    from cilia.contracts.identities import Numbering, node_range, prefix_range

    assert max(Numbering(255).numbers[-1], node_range()[-1], prefix_range()[-1]) < FIRST_PEER_SET < 1 << 32
