"""Encrypted flows and the drop reasons of encryption, in Hubble's API, the CLI and the export."""

import pytest
from msgspec.structs import replace

from cilia.client.flows.descriptions import describe_flow
from cilia.flows.hubble.flows import as_hubble
from services.hubble.otlp.records import to_log_record
from tests.unit.hubble.api.samples import ALLOWED, FLOWS, selected


@pytest.mark.parametrize("encrypted", [False, True])
def test_flow_encryption_status_is_available_in_every_hubble_output_and_filter(encrypted):
    flow = replace(ALLOWED, encrypted=encrypted)
    assert as_hubble(flow, "east")["flow"]["IP"].get("encrypted", False) is encrypted
    assert describe_flow(flow).endswith(" (encrypted)") is encrypted
    assert any(each.key == "cilia.flow.encrypted" for each in to_log_record(flow, 0).attributes) is encrypted
    for values in ([True], [False], [True, False]):
        assert bool(selected(flow, whitelist=[{"encrypted": values}])) is (encrypted in values)
        assert bool(selected(flow, blacklist=[{"encrypted": values}])) is (encrypted not in values)


@pytest.mark.parametrize(
    ("reason", "name", "events"), [("auth-required", "AUTH_REQUIRED", 2), ("unencrypted", "UNENCRYPTED_TRAFFIC", 1)]
)
def test_encryption_drops_map_to_hubble_drop_reasons(reason, name, events):
    flow = replace(FLOWS["d"], reason=reason)
    assert as_hubble(flow, "east")["flow"]["drop_reason_desc"] == name
    assert len(selected(flow, whitelist=[{"drop_reason_desc": [name]}])) == events


def test_flow_dropped_for_missing_authentication_names_the_policy():
    flow = replace(FLOWS["d"], reason="auth-required", policy="CiliumNetworkPolicy/shop/db")
    assert describe_flow(flow).partition(": auth-required by ")[2].endswith("shop/db")
