"""Receiver of OTLP/HTTP on a real socket, which decodes by OpenTelemetry's own definitions."""

import threading
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple, Self

from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.proto.common.v1.common_pb2 import AnyValue, KeyValue
from opentelemetry.proto.logs.v1.logs_pb2 import LogRecord
from opentelemetry.proto.metrics.v1.metrics_pb2 import Metric


class Span(NamedTuple):
    service: str
    name: str
    trace_id: bytes
    span_id: bytes
    parent_id: bytes


def attributes(pairs: Iterable[KeyValue]) -> dict[str, Any]:
    return {pair.key: _plain(pair.value) for pair in pairs}


def _plain(value: AnyValue) -> object:
    kind = str(value.WhichOneof("value"))
    return [*map(_plain, value.array_value.values)] if kind == "array_value" else getattr(value, kind)


class Collector:
    """Collector that keeps what it gets; it listens from its making, and answers inside ``with``.

    Attributes:
        metrics: Latest export of each instance, by name.
        answers: Statuses and bodies of the next answers.
        awake: Cleared to have it hang.
    """

    def __init__(self, address: tuple[str, int] = ("127.0.0.1", 0)) -> None:
        self.spans: list[Span] = []
        self.logs: list[LogRecord] = []
        self.metrics: dict[str, dict[str, Metric]] = {}
        self.requests: list[dict[str, str]] = []
        self.answers: deque[tuple[int, bytes]] = deque()
        self.awake = threading.Event()
        self.awake.set()
        answer = self._answer

        class Take(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                with suppress(ConnectionError):
                    answer(self)

            def log_message(self, *_: object) -> None:
                return

        self._server = ThreadingHTTPServer(address, Take)
        self._thread = threading.Thread(target=self._server.serve_forever, args=(0.02,))
        self.url = f"http://{address[0]}:{self._server.server_port}"

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.awake.set()
        self._server.shutdown()
        self._thread.join()
        self._server.server_close()

    def _answer(self, request: BaseHTTPRequestHandler) -> None:
        body = request.rfile.read(int(request.headers["Content-Length"]))
        self.requests.append(dict(request.headers))
        self.awake.wait()
        status, answer = self.answers.popleft() if self.answers else (200, b"")
        if request.headers["Content-Type"] != "application/x-protobuf":
            status = 415
        if status == 200:
            {"/v1/traces": self._spans, "/v1/metrics": self._metrics, "/v1/logs": self._logs}[request.path](body)
        request.send_response(status)
        request.end_headers()
        request.wfile.write(answer)

    def _spans(self, body: bytes) -> None:
        for group in ExportTraceServiceRequest.FromString(body).resource_spans:
            service = attributes(group.resource.attributes)["service.name"]
            for scope in group.scope_spans:
                self.spans += [Span(service, s.name, s.trace_id, s.span_id, s.parent_span_id) for s in scope.spans]

    def _metrics(self, body: bytes) -> None:
        for group in ExportMetricsServiceRequest.FromString(body).resource_metrics:
            instance = attributes(group.resource.attributes)["service.instance.id"]
            self.metrics[instance] = {each.name: each for scope in group.scope_metrics for each in scope.metrics}

    def _logs(self, body: bytes) -> None:
        for group in ExportLogsServiceRequest.FromString(body).resource_logs:
            self.logs += [record for scope in group.scope_logs for record in scope.log_records]
