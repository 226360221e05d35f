"""Tests that flows survive packing into columns, and that invalid columns are refused."""

import zlib
from random import Random

import msgspec
import pytest
from msgspec.structs import replace

from cilia.contracts.flow_events import Flow, FlowBatch
from cilia.flows.columns import MAX_FLOWS, pack_flows, unpack_flows
from cilia.flows.observation import MAX_BATCH_BYTES, MIN_COLUMN_FLOWS, decode_batch, encode_batch
from tests.unit.hubble.api.samples import DENIED, FLOWS
from tests.unit.hubble.api.test_encoder import BY_NAME, BY_TYPE

VALUES = {name: [*(BY_NAME.get(name) or BY_TYPE[type(getattr(DENIED, name))])] for name in Flow.__struct_fields__}


@pytest.mark.parametrize("field", VALUES)
def test_packed_flows_keep_the_value_and_type_of_a_field_that_differs_in_any_flow(field):
    for value in VALUES[field]:
        other = replace(DENIED, **{field: value})
        for flows in ((other,), (other, other), (DENIED, other, DENIED), (other, DENIED), (DENIED, DENIED, other)):
            assert repr(unpack_flows(pack_flows(flows), MAX_BATCH_BYTES)) == repr(flows)


def test_batch_of_varied_flows_is_smaller_in_columns_and_keeps_its_counts():
    flows = Random(1).choices([*FLOWS.values()], k=512)
    batch = FlowBatch(DENIED.node, tuple(replace(each, sequence=at) for at, each in enumerate(flows)), 1, 2, 3, 4)
    payload = encode_batch(batch, allows_columns=True)
    assert decode_batch(payload) == batch
    assert len(payload) < len(msgspec.json.encode(batch)) / 5


def test_repeated_flows_take_few_bytes_so_that_a_backlog_holds_many():
    flows = tuple(replace(DENIED, time_ns=10**18 + at * 25_000, sequence=10**6 + at) for at in range(512))
    assert len(encode_batch(FlowBatch(DENIED.node, flows), allows_columns=True)) < 8 * len(flows)


def test_small_batch_has_no_columns():
    batch = FlowBatch(DENIED.node, (DENIED,) * (MIN_COLUMN_FLOWS - 1))
    assert encode_batch(batch, allows_columns=True) == encode_batch(batch)


def packed(count=3, **changes):
    _, columns = msgspec.msgpack.decode(pack_flows([DENIED] * 100))
    columns |= {name: [[getattr(DENIED, name), *[0] * (count - 1)]] for name in ("time_ns", "sequence")}
    return msgspec.msgpack.encode((count, {name: each for name, each in (columns | changes).items() if each}))


def decode(columns):
    return decode_batch(msgspec.json.encode(FlowBatch(DENIED.node, (), columns=columns))).flows


def test_column_of_a_newer_release_is_skipped():
    assert decode(packed(colour=[["red"]])) == (DENIED,) * 3


INVALID = {
    "no msgpack": b"\xc1",
    "no zlib": b"xyz",
    "cut off": packed()[:-1],
    "too many flows": packed(MAX_FLOWS + 1),
    "negative count": packed(-1),
    "required column missing": packed(time_ns=None),
    "time out of range": packed(time_ns=[[1 << 62, 1 << 62, 0]]),
    "negative time": packed(time_ns=[[1, -2, 1]]),
    "too few times": packed(time_ns=[[1]]),
    "wrong type": packed(source=[[5]]),
    "unknown verdict": packed(verdict=[["lost"]]),
    "no values": packed(source=[[]]),
    "too few values": packed(source=[["a", "b"]]),
    "too few indexes": packed(source=[["a", "b"], [0, 1]]),
    "index too high": packed(source=[["a", "b"], [0, 1, 2]]),
    "negative index": packed(source=[["a", "b"], [0, 1, -1]]),
    "long constant": packed(512, policy=[["p" * 10_000]]),
    "long indexed value": packed(512, policy=[["", "p" * 10_000], [1] * 512]),
    "too long when decompressed": zlib.compress(packed(1, colour=[["p" * MAX_BATCH_BYTES]]), 1),
}


@pytest.mark.parametrize("name", INVALID)
def test_batch_with_invalid_columns_is_refused(name):
    with pytest.raises(msgspec.DecodeError):
        decode(INVALID[name])
