"""Flows as log records, and the settings that choose them."""

import pytest
from msgspec.structs import replace
from opentelemetry.proto.logs.v1.logs_pb2 import SEVERITY_NUMBER_INFO, SEVERITY_NUMBER_WARN

from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import EgressVerdict, Flow, FlowKind, FlowVerdict
from cilia.contracts.ids import NodeName
from cilia.flows.selection import Selection
from cilia.runtime.configuration.config import load
from cilia.runtime.errors import BadConfig
from services.hubble.otlp.config import OtlpConfig
from services.hubble.otlp.records import to_log_record
from tests.fakes.collector import attributes

DROP = Flow(
    *(5, NodeName("n1"), FlowKind.DROP, FlowVerdict.DROPPED, "tcp", "192.0.2.1", "10.0.0.2", 40000, 80, 2, 300),
    destination_endpoint="shop/web-7d4b9c8f6d-x2x4k",
    direction=Direction.INGRESS,
    reason="policy-denied",
    source_labels=("reserved:world",),
    isolated_by=("NetworkPolicy/shop/web",),
)


def test_dropped_flow_is_exported_as_otlp_warning_with_endpoints_and_reason() -> None:
    record = to_log_record(DROP, 9)
    assert (record.time_unix_nano, record.observed_time_unix_nano, record.event_name) == (5, 9, "cilia.flow")
    assert record.severity_number == SEVERITY_NUMBER_WARN
    assert record.body.string_value == "192.0.2.1 -> shop/web-7d4b9c8f6d-x2x4k tcp dropped policy-denied"
    assert attributes(record.attributes) == {
        "k8s.node.name": "n1",
        "network.transport": "tcp",
        "network.type": "ipv4",
        "source.address": "192.0.2.1",
        "source.port": 40000,
        "destination.address": "10.0.0.2",
        "destination.port": 80,
        "cilia.flow.kind": "drop",
        "cilia.flow.verdict": "dropped",
        "cilia.flow.direction": "ingress",
        "cilia.flow.reason": "policy-denied",
        "cilia.flow.isolated_by": ["NetworkPolicy/shop/web"],
        "cilia.flow.is_reply": False,
        "cilia.source.identity": 2,
        "cilia.source.labels": ["reserved:world"],
        "cilia.destination.identity": 300,
        "cilia.destination.namespace": "shop",
        "cilia.destination.workload": "web",
        "cilia.destination.pod": "web-7d4b9c8f6d-x2x4k",
    }


def test_forwarded_ping_is_exported_as_otlp_info_log_without_port() -> None:
    record = to_log_record(replace(DROP, verdict=FlowVerdict.FORWARDED, protocol="icmpv6", source="fd00::1"), 9)
    assert record.severity_number == SEVERITY_NUMBER_INFO
    assert attributes(record.attributes)["network.type"] == "ipv6"
    assert "destination.port" not in attributes(record.attributes)


@pytest.mark.parametrize(
    ("flags", "is_wanted"),
    [
        ("", True),
        ("--filter-verdicts dropped,audit --filter-either-pods shop/*", True),
        ("--filter-verdicts forwarded", False),
        ("--exclude-source-prefixes 192.0.2.0/24", False),
        ("--exclude-destination-ports 53", True),
    ],
)
def test_otlp_export_settings_filter_flows(flags: str, is_wanted: bool) -> None:
    assert Selection(load(OtlpConfig, flags.split()).flow_request).matches(DROP) == is_wanted


@pytest.mark.parametrize(
    ("flag", "said"),
    [
        ("--endpoint=collector:4318", "otlp.endpoint.*collector:4318"),
        ("--endpoint=http://ann:c4n4ry@collector", "otlp.endpoint.*without a user"),
        ("--authorization=c4n4ry\n", "otlp.authorization"),
        ("--endpoint=http://collector..svc:4318", "otlp.endpoint"),
        ("--endpoint=http://collector:431800", "otlp.endpoint"),
        ("--rate=0", "otlp.rate.*0"),
        ("--timeout-seconds=inf", "timeout.seconds"),
        pytest.param(f"--filter-either-ports={','.join(map(str, range(600)))}", "otlp.filter.*more than", id="costly"),
        ("--exclude-source-prefixes=10.0.0.0/33", "otlp.exclude.*10.0.0.0/33"),
    ],
)
def test_invalid_otlp_setting_error_does_not_leak_secret(flag: str, said: str) -> None:
    with pytest.raises(BadConfig, match=said) as refusal:
        load(OtlpConfig, [flag])
    assert "c4n4ry" not in str(refusal.value)


def test_otlp_flow_log_includes_workload_and_direction_of_audit_verdict() -> None:
    flow = Flow(
        *(1, "node1", FlowKind.VERDICT, FlowVerdict.AUDIT, "tcp", "10.1.0.2", "10.1.0.3"),
        source_endpoint="shop/web-https",
        source_owner="Pod/web-https",
        direction=Direction.INGRESS,
        policy="in",
        egress=EgressVerdict("out", is_audited=True),
    )
    found = {each.key: each.value.string_value for each in to_log_record(flow, 1).attributes}
    keys = ("source.workload", "source.workload_kind", "flow.direction", "flow.policy")
    assert [found[f"cilia.{key}"] for key in keys] == ["web-https", "Pod", "egress", "out"]
