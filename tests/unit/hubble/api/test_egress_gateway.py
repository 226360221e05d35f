"""Egress gateways and their drop reasons in Hubble's API, the CLI, the history and the export."""

import pytest
from msgspec.structs import replace

from cilia.client.flows.descriptions import describe_flow
from cilia.flows.hubble.flows import as_hubble
from cilia.runtime.errors import BadInput
from services.hubble.history.flows.rows import decode_term, encode_terms
from services.hubble.otlp.records import to_log_record
from tests.unit.hubble.api.samples import ALLOWED, FLOWS, selected

FLOW = replace(ALLOWED, next_hop="overlay", egress_gateway="node3", egress_address="192.0.2.10")


def test_every_output_of_a_flow_names_its_egress_gateway_and_address():
    shown = as_hubble(FLOW, "east")["flow"]
    assert (shown["IP"]["source"], shown["IP"]["source_xlated"]) == (FLOW.source, "192.0.2.10")
    assert shown["Summary"].endswith("; via egress gateway node3 as 192.0.2.10")
    assert " via egress gateway node3 as 192.0.2.10 TCP" in describe_flow(FLOW)
    exported = {each.key: each.value.string_value for each in to_log_record(FLOW, 0).attributes}
    assert (exported["cilia.flow.egress.gateway"], exported["cilia.flow.egress.address"]) == ("node3", "192.0.2.10")
    stored = decode_term(encode_terms(FLOW)[0])
    assert (stored.egress_gateway, stored.egress_address) == ("node3", "192.0.2.10")


@pytest.mark.parametrize(
    ("flow", "value", "matches"),
    [
        (FLOW, "192.0.2.10", True),
        (FLOW, "192.0.2.0/24", True),
        (FLOW, "192.0.2.11", False),
        (FLOW, "::/0", False),
        (ALLOWED, "0.0.0.0/0", False),
        (replace(FLOW, is_reply=True), "0.0.0.0/0", False),
        (replace(FLOW, egress_address="odd"), "0.0.0.0/0", False),
    ],
)
def test_hubble_filters_flows_by_their_egress_address(flow, value, matches):
    assert bool(selected(flow, whitelist=[{"source_ip_xlated": [value]}])) is matches
    assert bool(selected(flow, blacklist=[{"source_ip_xlated": [value]}])) is not matches


def test_hubble_rejects_a_translated_source_that_is_no_address():
    with pytest.raises(BadInput, match="source_ip_xlated"):
        selected(FLOW, whitelist=[{"source_ip_xlated": ["node3"]}])


@pytest.mark.parametrize(
    ("reason", "name"), [("no-egress-gateway", "NO_EGRESS_GATEWAY"), ("no-egress-ip", "DROP_NO_EGRESS_IP")]
)
def test_egress_gateway_drops_map_to_hubble_drop_reasons(reason, name):
    flow = replace(FLOWS["d"], reason=reason)
    assert as_hubble(flow, "east")["flow"]["drop_reason_desc"] == name
    assert len(selected(flow, whitelist=[{"drop_reason_desc": [name]}])) == 1
