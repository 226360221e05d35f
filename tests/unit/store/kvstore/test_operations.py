"""Tests building etcd transactions, and mapping etcd's errors to Cilia's exceptions."""

import grpc
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cilia.runtime.errors import BadConfig, Unavailable
from cilia.store.kvstore import (
    Compacted,
    EtcdConfig,
    KvstoreError,
    KvstoreRefused,
    LeaseNotFound,
    LimitsDiffer,
    NotAuthorised,
    Txn,
    absent,
    absent_prefix,
    delete,
    get,
    put,
    unchanged_prefix,
)
from cilia.store.kvstore.channel import Channel, is_stale_token
from cilia.store.kvstore.operations import prefix_end

LETTERS = st.text(st.characters(min_codepoint=32, max_codepoint=126), max_size=6)


@given(LETTERS, LETTERS)
def test_etcd_prefix_range_covers_exactly_the_keys_with_that_prefix(prefix: str, other: str) -> None:
    end = prefix_end(prefix)
    if not prefix:
        assert end == b"\0", "etcd's word for all keys"
        return
    inside = prefix.encode() <= other.encode() < end
    assert inside == other.startswith(prefix)
    assert (prefix + other).encode() < end


def test_transaction_converts_to_etcd_request() -> None:
    request = Txn((absent("a"),), (put("a", b"1", 7), delete("b")), (get("a"),)).request()
    assert [compare.key for compare in request.compare] == [b"a"]
    first, second = request.success
    assert (first.request_put.key, first.request_put.value, first.request_put.lease) == (b"a", b"1", 7)
    assert second.request_delete_range.key == b"b"
    assert request.failure[0].request_range.key == b"a"


def test_etcd_compare_on_prefix_covers_its_whole_key_range() -> None:
    for compare in (absent_prefix("a/"), unchanged_prefix("a/", 5)):
        assert (compare.request.key, compare.request.range_end) == (b"a/", b"a0")
    assert unchanged_prefix("a/", 5).request.mod_revision == 6


@pytest.mark.parametrize(
    ("details", "kind"),
    [
        ("etcdserver: requested lease not found", LeaseNotFound),
        ("etcdserver: mvcc: required revision has been compacted", Compacted),
        ("etcdserver: too many operations in txn request", LimitsDiffer),
        ("etcdserver: request is too large", LimitsDiffer),
        ("grpc: received message larger than max (7 vs. 4)", LimitsDiffer),
        ("etcdserver: authentication failed, invalid user ID or password", NotAuthorised),
        ("etcdserver: permission denied", NotAuthorised),
        ("etcdserver: user name is empty", NotAuthorised),
        ("etcdserver: duplicate key given in txn request", KvstoreRefused),
    ],
)
async def test_etcd_error_messages_map_to_exception_types(details: str, kind: type[KvstoreError]) -> None:
    channel = Channel(EtcdConfig(endpoints=("127.0.0.1:1",), user="me"))
    refused = grpc.aio.AioRpcError(
        grpc.StatusCode.INVALID_ARGUMENT, grpc.aio.Metadata(), grpc.aio.Metadata(), details=details
    )
    assert type(channel.translate_error(refused, "KV/Txn")) is kind
    await channel.close()


@pytest.mark.parametrize(
    "code", [grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED]
)
async def test_etcd_connection_errors_map_to_unavailable_exception(code: grpc.StatusCode) -> None:
    channel = Channel(EtcdConfig(endpoints=("127.0.0.1:1", "127.0.0.1:2")))
    gone = grpc.aio.AioRpcError(code, grpc.aio.Metadata(), grpc.aio.Metadata(), details="lease not found")
    found = channel.translate_error(gone, "KV/Txn")
    assert isinstance(found, Unavailable)
    assert "etcd at 127.0.0.1:1, 127.0.0.1:2" in str(found)
    await channel.close()


@pytest.mark.parametrize(
    ("details", "kind"),
    [("Internal error from Core", Unavailable), ("etcdserver: corrupt cluster", KvstoreRefused)],
)
async def test_broken_grpc_stream_is_not_treated_as_etcd_rejection(details: str, kind: type[Exception]) -> None:
    channel = Channel(EtcdConfig())
    metadata = grpc.aio.Metadata()
    broken = grpc.aio.AioRpcError(grpc.StatusCode.INTERNAL, metadata, metadata, details=details)
    assert type(channel.translate_error(broken, "Lease/LeaseKeepAlive")) is kind
    await channel.close()


@pytest.mark.parametrize(
    ("code", "details"),
    [
        (grpc.StatusCode.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner"),
        (grpc.StatusCode.UNKNOWN, "raft: stopped"),
        (grpc.StatusCode.UNKNOWN, "raft proposal dropped"),
        (grpc.StatusCode.UNKNOWN, "context canceled"),
    ],
)
async def test_errors_of_joining_or_leaving_etcd_member_mean_unavailable(code: grpc.StatusCode, details: str) -> None:
    channel, metadata = Channel(EtcdConfig(endpoints=("127.0.0.1:1",))), grpc.aio.Metadata()
    error = grpc.aio.AioRpcError(code, metadata, metadata, details=details)
    assert type(channel.translate_error(error, "KV/Txn")) is Unavailable
    await channel.close()


def test_stale_etcd_auth_token_is_detected_by_error_message() -> None:
    assert is_stale_token("etcdserver: invalid auth token")
    assert is_stale_token("etcdserver: revision of auth store is old")
    assert not is_stale_token("etcdserver: permission denied")


@pytest.mark.parametrize(("field", "value"), [("max_txn_ops", 15), ("max_request_bytes", 65_535)])
def test_etcd_request_limit_settings_below_minimum_are_rejected(field: str, value: int) -> None:
    with pytest.raises(BadConfig, match=f"etcd.{field}.*must be at least"):
        EtcdConfig(**{field: value})  # type: ignore[arg-type]
