"""The events that are derived from a flow, their filters, and their serialisation."""

import re
from itertools import product

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import EgressVerdict, FlowVerdict, PolicyMatch
from cilia.flows.hubble.encoder import FlowEncoder
from cilia.flows.hubble.events import events_of, main_event
from cilia.flows.hubble.flows import Response, response_of
from cilia.flows.hubble.masks import read_mask
from cilia.flows.hubble.requests import EventSelection
from cilia.flows.hubble.schema import message_class
from tests.unit.hubble.api.samples import ALLOWED, DENIED, FLOWS, TRACED, selected
from tests.unit.hubble.api.test_dns import FLOWS as DNS_FLOWS
from tools.tree import ROOT


def local(flow, **egress):
    return replace(flow, direction=Direction.INGRESS, egress=EgressVerdict(**egress), destination_id=8)


AUDITED = replace(ALLOWED, verdict=FlowVerdict.AUDIT)
EXPECTED = {
    ALLOWED: "egress verdict forwarded, egress trace forwarded",
    AUDITED: "egress verdict audit, egress trace forwarded",
    DENIED: "egress verdict dropped, egress drop dropped",
    replace(DENIED, reason="policy-not-ready"): "egress drop dropped",
    replace(DENIED, reason="ct-invalid", direction=None, destination_id=8): "egress drop dropped",
    TRACED: "egress trace forwarded",
    replace(TRACED, is_reply=True): "ingress trace forwarded",
    local(ALLOWED): "egress verdict forwarded, ingress verdict forwarded, ingress trace forwarded",
    local(AUDITED, is_audited=True): "egress verdict audit, ingress verdict forwarded, ingress trace forwarded",
    local(AUDITED, is_ingress_audited=True): "egress verdict forwarded, ingress verdict audit, ingress trace forwarded",
    local(DENIED): "egress verdict forwarded, ingress verdict dropped, ingress drop dropped",
    local(DENIED, is_audited=True): "egress verdict audit, ingress verdict dropped, ingress drop dropped",
}
SAMPLES = [*EXPECTED, *FLOWS.values(), *DNS_FLOWS.values()]


@pytest.mark.parametrize(("flow", "expected"), EXPECTED.items())
def test_flow_yields_hubble_verdict_event_per_direction_then_trace_or_drop_event(flow, expected):
    events = events_of(replace(flow, sequence=1))
    assert ", ".join(f"{each.direction} {each.kind} {each.verdict}" for each in events) == expected
    assert len({response_of(each, "east").flow.uuid for each in events}) == len(events)
    assert (main_event(flow).kind, main_event(flow).verdict) == (flow.kind, flow.verdict)


def test_agent_side_flow_filters_keep_every_matching_event():
    for flow in SAMPLES:
        events = {each: response_of(each, "east").flow for each in events_of(flow)}
        for values in product((0, 1, 2, 4), (0, 1, 2), (0, 133), (0, 1, 4, 5, 129)):
            fields = dict(zip(("verdict", "traffic_direction", "drop_reason_desc"), values, strict=False))
            wanted = {field: [value] for field, value in fields.items() if value}
            wanted["event_type"] = [{"type": values[-1]}] if values[-1] else []
            matching = [
                each
                for each, shown in events.items()
                if values[-1] in (0, shown.event_type.type)
                and all(value in (0, getattr(shown, field)) for field, value in fields.items())
            ]
            assert selected(flow, whitelist=[wanted]) == matching, wanted
            assert selected(flow, blacklist=[wanted]) == [each for each in events if each not in matching], wanted


@pytest.mark.parametrize(
    ("workload", "matches"),
    [({"kind": "CronJob"}, True), ({"name": "web", "kind": "CronJob"}, True), ({"name": "web", "kind": "Job"}, False)],
)
def test_hubble_workload_filter_compares_workload_kind(workload, matches):
    flow = replace(TRACED, source_owner="CronJob/web")
    assert bool(selected(flow, whitelist=[{"source_workload": [workload]}])) == matches


PATHS = ("time", "uuid", "l4", "l4.TCP.flags", "l4.UDP.source_port", "l7.latency_ns", "l7.dns", "source")
ports = st.integers(0, 65535)


@given(
    st.sampled_from(SAMPLES),
    st.fixed_dictionaries(
        {
            "time_ns": st.integers(0, 2**63),
            "sequence": st.integers(0, 2**40),
            "source_port": ports,
            "destination_port": ports,
        }
    ),
    st.lists(st.sampled_from(PATHS), max_size=4, unique=True),
)
def test_hubble_flow_encoder_output_matches_protobuf_library(sample, numbers, paths):
    flow, mask = replace(sample, **numbers), read_mask(paths)
    for packed, event in zip(FlowEncoder("east", lambda _: (), mask).pack(flow), events_of(flow), strict=True):
        expected = whole = response_of(event, "east")
        if mask:
            expected = Response(flow={}, node_name=whole.node_name, time=whole.time)
            mask.MergeMessage(whole.flow, expected.flow)
        assert Response.FromString(packed) == expected


def test_docs_list_which_flow_fields_are_populated():
    _, *sections, _ = (ROOT / "docs/reference/flow-fields.md").read_text().split("\n## ")
    filled, empty = ({*re.findall(r"\w+", " ".join(re.findall(r"^\| (`.*?) \|", each, re.M)))} for each in sections)
    flows = [replace(each, sequence=1, service="a/b", policy="K/a/b", match=PolicyMatch.ALL) for each in SAMPLES]
    shown = [response_of(event, "east", ["zone=1"]).flow for flow in flows for event in events_of(flow)]
    assert filled == {field.name for each in shown for field, _ in each.ListFields()}
    assert empty == {*shown[0].DESCRIPTOR.fields_by_name} - filled


@pytest.mark.parametrize(
    "wanted", [{"verdict": [1]}, {"traffic_direction": [1]}, {"event_type": [{"type": 4, "match_sub_type": True}]}]
)
def test_hubble_filter_result_is_independent_of_earlier_flows(wanted):
    selection = EventSelection([message_class("flow.FlowFilter")(**wanted)], [], FlowEncoder("east", lambda _: ()))
    for flow in (replace(each, next_hop=hop) for each in SAMPLES for hop in ("", "pod", "host")):
        assert [*selection.events(flow)] == selected(flow, whitelist=[wanted])
