"""Exports flows to an OpenTelemetry collector, as logs over OTLP/HTTP.

Only one request is in flight at a time. While the collector hangs, flows wait in a bounded queue,
which drops and counts the oldest flows when it is full.
"""

import asyncio
import logging
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from aiohttp import ClientError, ClientResponse, ClientSession, ClientTimeout
from google.protobuf.message import DecodeError
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceResponse

from cilia.bus import Bus
from cilia.contracts.flow_events import Flow
from cilia.flows.relay.live import Backlog
from cilia.flows.relay.recovery import observe_with_recovery
from cilia.runtime.concurrency.backoff import Backoff
from cilia.runtime.concurrency.time_slice import TimeSlice
from cilia.runtime.diagnostics.metrics import Metrics, counter
from cilia.runtime.diagnostics.recent import LastEvent
from cilia.runtime.net.causes import describe_failure
from cilia.runtime.net.http_response import AbortingResponse
from services.hubble.otlp.config import OtlpConfig
from services.hubble.otlp.records import encode_request, to_log_record

log = logging.getLogger(__name__)

BATCH_SIZE: Final = 256
"""Maximum number of flows per request."""
BATCH_WAIT_SECONDS: Final = 0.5
"""Maximum time to wait for a full batch."""
ATTEMPTS: Final = 5
RETRY_SECONDS: Final = 0.5
RETRYABLE: Final = (429, 502, 503, 504)
"""HTTP statuses that OTLP defines as retryable."""
RESPONSE_BYTES: Final = 65536
_FAILED: Final = "failed to export flows to the collector at otlp.endpoint"


@dataclass(slots=True)
class ExportCounters:
    """Counters of the flows that were exported, rejected or lost."""

    exported: int = counter("flows accepted by the OTLP collector")
    failed: int = counter("flows that the OTLP collector rejected or did not acknowledge")
    lost: int = counter("flows lost before export because a buffer was full or the rate limit was exceeded")
    refusals: int = counter(
        "times that an agent refused to send flows to the OTLP export because it had too many subscribers"
    )


class FlowExport:
    """Sends flows to the collector. The supervisor runs :meth:`run`."""

    def __init__(self, config: OtlpConfig, cluster: str, metrics: Metrics) -> None:
        self._config = config
        self._cluster = cluster
        self._failure = ""
        self._last_attempt = LastEvent()
        self.counters = ExportCounters()
        metrics.count("otlp_flows", self.counters)

    def warnings(self) -> tuple[str, ...]:
        """Return why the latest export failed, for ``cilia status``."""
        return (f"{_FAILED}: {self._failure}",) if self._failure and self._last_attempt.is_recent else ()

    async def run(self, bus: Bus) -> None:
        """Export flows until cancelled. If no collector is configured, no flows are requested."""
        if not self._config.endpoint:
            await asyncio.Event().wait()
        async with observe_with_recovery(bus, self._config.flow_request) as backlog:
            await self.drain(backlog)

    async def drain(self, backlog: Backlog) -> None:
        """Export the flows that arrive in a backlog, until cancelled."""
        headers = {"Content-Type": "application/x-protobuf"}
        if self._config.authorization:
            headers["Authorization"] = self._config.authorization
        timeout = ClientTimeout(self._config.timeout_seconds)
        async with ClientSession(headers=headers, timeout=timeout, response_class=AbortingResponse) as session:
            while True:
                flows = await self._collect_batch(backlog)
                for first in range(0, len(flows), BATCH_SIZE):
                    await self._export(session, flows[first : first + BATCH_SIZE])

    async def _collect_batch(self, backlog: Backlog) -> list[Flow]:
        flows: list[Flow] = []
        with suppress(TimeoutError):
            async with asyncio.timeout(BATCH_WAIT_SECONDS):
                while len(flows) < BATCH_SIZE:
                    if (batch := await backlog.get()) is not None:
                        flows += batch.flows
                        self.counters.refusals += batch.is_refused
                        self.counters.lost += batch.lost + batch.skipped
        return flows

    async def _export(self, session: ClientSession, flows: list[Flow]) -> None:
        records, now_ns, time_slice = [], time.time_ns(), TimeSlice()
        for flow in flows:
            with suppress(ValueError):  # counted as failed
                records.append(to_log_record(flow, now_ns))
            await time_slice.maybe_yield()
        rejected = await self._post(session, encode_request(records, self._cluster))
        taken = 0 if rejected is None else max(0, len(records) - rejected)
        self.counters.exported += taken
        self.counters.failed += len(flows) - taken

    async def _post(self, session: ClientSession, body: bytes) -> int | None:
        """Send a request with retries. Return the number of rejected records, or None if it
        failed.
        """
        url, backoff = f"{self._config.endpoint.rstrip('/')}/v1/logs", Backoff(RETRY_SECONDS, 10 * RETRY_SECONDS)
        for _ in range(ATTEMPTS):
            try:
                async with session.post(url, data=body, allow_redirects=False) as response:
                    if response.status // 100 == 2:
                        self._record_result("")
                        return await _count_rejected(response)
                    self._record_result(f"status {response.status}")
                    if response.status not in RETRYABLE:
                        break
            except (ClientError, TimeoutError) as error:
                cause = error.__cause__ if isinstance(error.__cause__, OSError) else error
                # The text of any other error may quote the URL, with its password.
                self._record_result(describe_failure(cause) if isinstance(cause, OSError) else type(error).__name__)
            await backoff.sleep()
        return None

    def _record_result(self, failure: str) -> None:
        if failure and failure != self._failure:
            log.warning("%s: %s", _FAILED, failure)
        self._last_attempt.record()
        self._failure = failure


async def _count_rejected(response: ClientResponse) -> int:
    try:
        said = ExportLogsServiceResponse.FromString(await response.content.read(RESPONSE_BYTES))
    except (DecodeError, ClientError, TimeoutError):  # the 2xx status means that it accepted them
        return 0
    return max(0, said.partial_success.rejected_log_records)
