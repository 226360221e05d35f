"""Tests that the encoder's caches never change a message."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import (
    DnsDetails,
    EgressVerdict,
    Flow,
    FlowKind,
    FlowVerdict,
    HttpDetails,
    PolicyMatch,
    Totals,
)
from cilia.flows.hubble.encoder import FlowEncoder
from cilia.flows.hubble.events import Origin, events_of
from cilia.flows.hubble.flows import Response, response_of
from cilia.flows.hubble.masks import CLIENT_DEFAULT, read_mask
from tests.unit.hubble.api.samples import ALLOWED, DENIED, FLOWS

BY_TYPE = {bool: (False, True), int: (0, ord("%")), str: ("", "K/%b/ü:"), tuple: ((), ("K/%s/n",))}
BY_NAME = {
    "kind": FlowKind,
    "verdict": FlowVerdict,
    "direction": (None, *Direction),
    "match": (PolicyMatch.L3_L4,),
    "hook": ("from-overlay",),
    "next_hop": ("proxy", "reset"),
    "totals": (Totals(1, 1, 1, 1, 1, False),),
    "egress": (EgressVerdict("K/n/p"),),
    "dns": [DnsDetails("a.example", "A", latency_us=each) for each in (0, 5, 6)],
    "http": [HttpDetails(path="/%20", latency_us=each) for each in (0, 5, 6, 2000)],
}
EXPIRED = replace(DENIED, destination_names=("a.example",), names_expired_ns=10**18, service="shop/db", sequence=3)
BITS = {"time_ns": 64, "sequence": 40, "source_port": 16, "destination_port": 16}
NUMBERS = st.fixed_dictionaries({name: st.integers(0, 2**bits - 1) for name, bits in BITS.items()})


def check(encoder, flow, mask=None, labels=()):
    prefixed = b"".join(len(each).to_bytes(5) + each for each in encoder.pack(flow))
    invalid = [replace(flow, source_port=1 << 16), replace(flow, source_identity=-1), replace(flow, time_ns=-1)]
    parts, rejected = encoder.pack_all((each, tuple(Origin)) for each in (flow, *invalid, flow))
    assert (b"".join(parts), rejected) == (prefixed * 2, invalid)
    for packed, event in zip(encoder.pack(flow), events_of(flow), strict=True):
        expected = whole = response_of(event, "east", labels)
        if mask:
            expected = Response(flow={}, node_name=whole.node_name, time=whole.time)
            mask.MergeMessage(whole.flow, expected.flow)
        assert Response.FromString(packed) == expected


@pytest.mark.parametrize(
    "paths", [(), sorted(CLIENT_DEFAULT), ("IP.destination", "source.ID", "interface.name", "uuid")]
)
def test_encoder_with_warm_caches_notices_a_change_of_any_flow_field(paths):
    mask = read_mask(paths)
    encoder = FlowEncoder("east", lambda _: (), mask)
    for flow in (EXPIRED,) if paths else (*FLOWS.values(), EXPIRED):
        check(encoder, flow, mask)
        for field in Flow.__struct_fields__:
            for value in BY_NAME.get(field) or BY_TYPE[type(getattr(flow, field))]:
                check(encoder, replace(flow, **{field: value}), mask)


def test_encoder_follows_node_labels_and_bounds_its_caches(monkeypatch):
    monkeypatch.setattr("cilia.flows.hubble.encoder.MAX_TEMPLATES", 4)
    labels = {}
    encoder = FlowEncoder("east", labels.get)
    for number in range(20):
        labels[ALLOWED.node] = (f"node:zone={number}",)
        check(encoder, replace(ALLOWED, policy=f"K/n/{number // 2}"), labels=labels[ALLOWED.node])
    assert max(len(encoder._formats), len(encoder._templates), encoder._place.cache_info().currsize) == 4


@given(st.lists(st.tuples(st.sampled_from([*FLOWS.values()]), NUMBERS), max_size=5))
def test_flows_are_encoded_together_as_they_are_alone(samples):
    encoder, flows = FlowEncoder("east", lambda _: ()), [replace(flow, **numbers) for flow, numbers in samples]
    parts, invalid = encoder.pack_all((flow, tuple(Origin)) for flow in flows)
    alone = [len(each).to_bytes(5) + each for flow in flows for each in encoder.pack(flow)]
    assert (b"".join(parts), invalid) == (b"".join(alone), [])


def test_event_id_consists_of_time_origin_node_and_sequence_number():
    flow = replace(DENIED, time_ns=0x0123456789ABCDEF, node="node1", sequence=0x7A0B0C0D)
    ids = [Response.FromString(each).flow.uuid for each in FlowEncoder("east", lambda _: ()).pack(flow)]
    assert ids == [f"01234567-89ab-8cde-{origin}f85-ef25400b0c0d" for origin in "98"]
