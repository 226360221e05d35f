"""Converts flows to OpenTelemetry log records, using semantic conventions where they exist."""

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec import json
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.logs.v1.logs_pb2 import SEVERITY_NUMBER_INFO, SEVERITY_NUMBER_WARN, LogRecord

from cilia.contracts.flow_events import HTTP, Flow, FlowVerdict, HttpDetails
from cilia.contracts.names import in_cluster, workload_of
from cilia.contracts.protocols import TRANSPORTS
from cilia.flows.hubble.dns import summary_of
from cilia.flows.hubble.events import main_event
from cilia.flows.hubble.http import http_summary
from cilia.flows.selection import ends_of

EVENT: Final = "cilia.flow"
MAX_BYTES: Final = 24 << 10
"""Maximum JSON size of a flow, which no real flow reaches.

Without it, one forged flow could make the collector refuse a request with other nodes' flows.
"""


def to_log_record(flow: Flow, observed_ns: int) -> LogRecord:
    """Return a flow's log record. Dropped and audited flows have the severity WARN.

    Raises:
        ValueError: The flow is too large, or has a number that OTLP cannot represent.
    """
    if len(json.encode(flow)) > MAX_BYTES:
        raise ValueError(f"the flow is larger than {MAX_BYTES} bytes")
    severity = SEVERITY_NUMBER_INFO if flow.verdict is FlowVerdict.FORWARDED else SEVERITY_NUMBER_WARN
    record = LogRecord(
        time_unix_nano=flow.time_ns, observed_time_unix_nano=observed_ns, severity_number=severity, event_name=EVENT
    )
    ends = " -> ".join(in_cluster(end.cluster, end.pod) or end.address for end in ends_of(flow))
    packet = summary_of(flow.dns, is_answer=flow.is_reply) if flow.dns else flow.protocol
    if flow.http:
        packet = http_summary(flow.http, is_response=flow.is_reply)
    record.body.string_value = f"{ends} {packet} {flow.verdict} {flow.reason}".rstrip()
    record.attributes.add(key="cilia.flow.is_reply").value.bool_value = flow.is_reply
    if flow.encrypted:
        record.attributes.add(key="cilia.flow.encrypted").value.bool_value = True
    for key, value in _attributes(main_event(flow) if flow.egress else flow):
        if not value:
            continue
        held = record.attributes.add(key=key).value
        if isinstance(value, str):
            held.string_value = value
        elif isinstance(value, int):
            held.int_value = value
        else:
            for each in value:
                held.array_value.values.add(string_value=each)
    return record


def encode_request(records: Iterable[LogRecord], cluster: str) -> bytes:
    """Return the body of a request that exports records."""
    request = ExportLogsServiceRequest()
    logs = request.resource_logs.add()
    for key, value in (("service.name", "cilia-hubble"), ("k8s.cluster.name", cluster)):
        logs.resource.attributes.add(key=key).value.string_value = value
    logs.scope_logs.add(log_records=records).scope.name = "cilia"
    return request.SerializeToString()


def _http_attributes(http: HttpDetails) -> Iterator[tuple[str, str | int | tuple[str, ...]]]:
    yield "network.protocol.name", http.layer
    yield "network.protocol.version", http.protocol.partition("/")[2]
    yield "tls.client.server_name", http.server_name
    yield "http.request.method", http.method
    yield "http.response.status_code", http.status
    yield "url.full", http.url if http.layer == HTTP else ""
    yield "url.path", http.path
    yield "cilia.http.latency_us", http.latency_us
    yield "cilia.http.gateway", http.gateway
    yield "cilia.http.route", http.route
    for name, value in http.headers:
        yield f"http.request.header.{name}", (value,)


def _attributes(flow: Flow) -> Iterator[tuple[str, str | int | tuple[str, ...] | None]]:
    yield "k8s.node.name", flow.node
    yield "network.transport", flow.protocol
    yield "network.type", flow.source and ("ipv6" if ":" in flow.source else "ipv4")
    for field in ("kind", "verdict", "direction", "reason", "policy", "isolated_by", "bytes", "tcp_flags", "sequence"):
        yield f"{EVENT}.{field}", getattr(flow, field)
    yield f"{EVENT}.frontend.address", flow.frontend
    yield f"{EVENT}.frontend.port", flow.frontend_port
    yield f"{EVENT}.egress.gateway", flow.egress_gateway
    yield f"{EVENT}.egress.address", flow.egress_address
    yield f"{EVENT}.names_expired_ns", flow.names_expired_ns
    if flow.dns:
        yield "dns.question.name", flow.dns.query
        yield "dns.answers", flow.dns.ips
        for field in ("qtype", "rcode", "cnames", "rrtypes", "ttl", "latency_us"):
            yield f"cilia.dns.{field}", getattr(flow.dns, field)
    if flow.http:
        yield from _http_attributes(flow.http)
    for side, end in zip(("source", "destination"), ends_of(flow), strict=True):
        namespace, _, name = end.pod.partition("/")
        yield f"{side}.address", end.address
        yield f"{side}.port", end.port if flow.protocol.upper() in TRANSPORTS else None
        yield f"cilia.{side}.identity", end.identity
        yield f"cilia.{side}.cluster", end.cluster
        yield f"cilia.{side}.namespace", namespace
        yield f"cilia.{side}.workload", workload_of(name, end.owner)
        yield f"cilia.{side}.workload_kind", end.owner.partition("/")[0]
        yield f"cilia.{side}.pod", name
        yield f"cilia.{side}.service", end.service
        yield f"cilia.{side}.backend_of", end.backend_of
        yield f"cilia.{side}.labels", end.labels
        yield f"cilia.{side}.names", end.names
