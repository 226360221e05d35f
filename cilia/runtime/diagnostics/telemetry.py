"""OpenTelemetry tracing. Trace context travels over NATS as a W3C ``traceparent``.

Without an OTLP endpoint, OpenTelemetry is not imported, and a span costs only the test of a flag.
With one, a span costs about 20 us, so there is one per request or batch, never per row or packet.
"""

import logging
import re
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import TYPE_CHECKING, Final

from cilia.runtime.diagnostics.logs import COMPONENT
from cilia.runtime.diagnostics.metrics import Metrics
from cilia.runtime.diagnostics.metrics_tls import MetricsTls
from cilia.runtime.errors import BadConfig

if TYPE_CHECKING:
    from opentelemetry.sdk.resources import Resource
    from opentelemetry.trace import Tracer

TRACEPARENT: Final = "traceparent"
EXPORT_SECONDS: Final = 5.0
"""Timeout of an export to the collector, including the last export at shutdown."""


class TelemetryConfig(MetricsTls, frozen=True, kw_only=True):
    """Metrics, traces and the health check."""

    otlp_endpoint: str = ""
    """Base URL of an OTLP/HTTP collector for traces and metrics, such as ``http://127.0.0.1:4318``.
    If empty, neither is exported.
    """
    sample_ratio: float = 1.0
    """Fraction of new traces that are recorded, 0 to 1. A trace that a caller started follows the
    caller's decision.
    """
    metrics_seconds: float = 15.0
    """Interval at which metrics are exported to the collector."""
    listen: str = ""
    """Address that serves ``/metrics`` and ``/healthz``, as ``host:port``. If empty, they are not
    served. Without ``telemetry.client_ca_file``, any client may read the metrics.
    """

    def __post_init__(self) -> None:
        MetricsTls.__post_init__(self)
        if not self.metrics_seconds > 0:
            seconds = str(self.metrics_seconds)
            raise BadConfig("telemetry.metrics_seconds", seconds, source="configuration", reason="must be above 0")


_tracers: Final[dict[str, "Tracer"]] = {}
"""The tracer of each component in this process that has tracing on."""


def is_tracing() -> bool:
    """Return True if tracing is on for the current component."""
    return COMPONENT.get() in _tracers


@contextmanager
def open_telemetry(
    config: TelemetryConfig, service: str, metrics: Metrics | None = None, instance: str = ""
) -> Iterator[None]:
    """Export spans, and ``metrics`` if given, during the block. Flush queued spans at its end.

    Args:
        instance: Name of the node or replica, which distinguishes its series from those of others.
    """
    if not config.otlp_endpoint:
        yield
        return
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
    from opentelemetry.sdk.resources import Resource
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.sdk.trace.export import BatchSpanProcessor
    from opentelemetry.sdk.trace.sampling import ParentBasedTraceIdRatio

    for exporter_name in ("trace_exporter", "metric_exporter"):
        logging.getLogger(f"opentelemetry.exporter.otlp.proto.http.{exporter_name}").addFilter(_hide_path)
    named = {"service.instance.id": instance} if instance else {}
    resource = Resource.create({"service.name": f"cilia-{service}", **named})
    provider = TracerProvider(sampler=ParentBasedTraceIdRatio(config.sample_ratio), resource=resource)
    exporter = OTLPSpanExporter(f"{config.otlp_endpoint}/v1/traces", timeout=EXPORT_SECONDS)
    provider.add_span_processor(BatchSpanProcessor(exporter))
    _tracers[COMPONENT.get()] = provider.get_tracer("cilia")
    try:
        with _export_metrics(config, resource, metrics) if metrics else nullcontext():
            yield
    finally:
        _tracers.pop(COMPONENT.get(), None)
        provider.shutdown()


def _hide_path(record: logging.LogRecord) -> bool:
    """Keep the collector's URL path out of an exporter's log, because it may contain a token."""
    record.msg, record.args = re.sub(r"url: \S+(?=/v1/)", "url: ...", record.getMessage()), None
    return True


def _export_metrics(config: TelemetryConfig, resource: "Resource", metrics: Metrics) -> AbstractContextManager[None]:
    from opentelemetry.exporter.otlp.proto.http.metric_exporter import OTLPMetricExporter

    from cilia.runtime.diagnostics.otlp import export_metrics

    exporter = OTLPMetricExporter(f"{config.otlp_endpoint}/v1/metrics", timeout=EXPORT_SECONDS)
    return export_metrics(metrics, exporter, resource, config.metrics_seconds)


@contextmanager
def span(name: str, *, parent: str = "", attributes: Mapping[str, str | int] | None = None) -> Iterator[None]:
    """Record the block as a span under ``parent`` (a traceparent), or under the current span."""
    tracer = _tracers.get(COMPONENT.get())
    if tracer is None:
        yield
        return
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    context = TraceContextTextMapPropagator().extract({TRACEPARENT: parent}) if parent else None
    with tracer.start_as_current_span(name, context=context, attributes=attributes):
        yield


def traceparent() -> str:
    """Return the current span's W3C trace context; empty without a span or without tracing."""
    if not is_tracing():
        return ""
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    carrier: dict[str, str] = {}
    TraceContextTextMapPropagator().inject(carrier)
    return carrier.get(TRACEPARENT, "")
