"""Tests that the encoder's caches never change a message."""

import pytest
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
from cilia.hubble.encoder import FlowEncoder
from cilia.hubble.events import Origin, events_of
from cilia.hubble.flows import Response, response_of
from cilia.hubble.masks import CLIENT_DEFAULT, read_mask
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


def check(encoder, flow, mask=None, labels=()):
    prefixed = b"".join(len(each).to_bytes(5) + each for each in encoder.pack(flow))
    invalid = [replace(flow, source_port=1 << 16), replace(flow, source_identity=-1)]
    assert encoder.pack_all((each, tuple(Origin)) for each in (flow, *invalid, flow)) == (prefixed * 2, invalid)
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
    monkeypatch.setattr("cilia.hubble.encoder.MAX_TEMPLATES", 4)
    labels = {}
    encoder = FlowEncoder("east", labels.get)
    for number in range(20):
        labels[ALLOWED.node] = (f"node:zone={number}",)
        check(encoder, replace(ALLOWED, policy=f"K/n/{number // 2}"), labels=labels[ALLOWED.node])
    assert max(len(encoder._formats), len(encoder._templates), encoder._place.cache_info().currsize) == 4
