"""Converts the access logs of gateways into flows from the real client to the backend.

No connection joins those two, and no policy decides between them. These flows therefore have no
direction, and do not reach the recorder.
"""

import asyncio
import time
from collections.abc import Callable, Set
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from cilia.abi.structs import Event
from cilia.contracts.flow_events import Flow
from cilia.envoy.gateway_link import Requests
from cilia.envoy.gateway_log import ALL, GatewayRequest, parse_line
from cilia.kernel.datapath.clock import UnixClock, ktime_ns
from services.agent.base.address import parse_packed
from services.agent.core.flows.http.connections import Connections
from services.agent.core.flows.http.messages import request_flow, response_of
from services.agent.core.flows.http.requests import Consumers, RequestFlows

MAX_WAITING_LINES: Final = 2000
"""For each gateway."""
MAX_WAITING_BYTES: Final = 1 << 20
LINES_AT_ONCE: Final = 100
BURST_SECONDS: Final = 2.0
"""Throttling delay that may accumulate before the loop sleeps."""


class GatewayFlows:
    """Queues and converts requests. The supervisor runs ``run``.

    Args:
        requests: Has the counters and the rate limit, which requests under HTTP rules share.
        hidden: Returns the names of the headers to leave out; None means all.
        share: Fraction of a CPU core that it uses at most.
    """

    def __init__(
        self,
        connections: Connections,
        consumers: Consumers,
        requests: RequestFlows,
        *,
        hidden: Callable[[], Set[str] | None],
        share: float,
    ) -> None:
        self._connections, self._requests = connections, requests
        self._reader, _, self._metrics = consumers
        self._hidden, self._share = hidden, share
        self._waiting: dict[str, list[tuple[bytes, int]]] = {}
        self._has_lines = asyncio.Event()

    def add(self, gateway: str, batch: Requests) -> None:
        """Queue the lines that fit, and count the others."""
        waiting, weight = self._waiting.setdefault(gateway, []), min(max(batch.weight, 1), ALL)
        has_room = sum(len(line) for line, _ in waiting) < MAX_WAITING_BYTES
        taken = batch.lines[: MAX_WAITING_LINES - len(waiting)] if has_room else ()
        waiting += ((line, weight) for line in taken)
        self._requests.add_discarded(min(max(batch.discarded, 0), 1 << 32) + (len(batch.lines) - len(taken)) * weight)
        self._has_lines.set()

    async def run(self) -> None:
        """Take the gateways in turn, until cancelled."""
        rested = 0.0
        while True:
            await self._has_lines.wait()
            lines = self._waiting.pop(gateway := next(iter(self._waiting)))
            if rest := lines[LINES_AT_ONCE:]:
                self._waiting[gateway] = rest
            elif not self._waiting:
                self._has_lines.clear()
            began = time.thread_time()
            await self._report(gateway, self._decode(lines[:LINES_AT_ONCE]))
            self._requests.report_losses()
            # The time includes other tasks that ran while names were fetched.
            rested = max(rested, time.monotonic()) + min((time.thread_time() - began) / self._share, BURST_SECONDS)
            await asyncio.sleep(max(rested - BURST_SECONDS - time.monotonic(), 0))

    def _decode(self, lines: list[tuple[bytes, int]]) -> list[tuple[GatewayRequest, int]]:
        decoded, hidden = [], self._hidden()
        for line, weight in lines:
            with suppress(ValueError):
                decoded.append((parse_line(line, hidden), weight))
        self._requests.counters.damaged += len(lines) - len(decoded)
        return decoded

    async def _report(self, gateway: str, decoded: list[tuple[GatewayRequest, int]]) -> None:
        offset_ns, found = UnixClock.now().offset_ns, list[tuple[Event, Flow]]()
        events = [self._event_of(each, offset_ns) for each, _ in decoded]
        for ((request, route, backend), weight), event, packet in zip(
            decoded, events, await self._reader.name(events), strict=True
        ):
            # An event has one IP family, but the client's and the backend's may differ.
            flow = request_flow(
                replace(packet, destination=backend[0] if backend else request.head.connection.server), request
            )
            flow = replace(flow, direction=None, http=flow.http and replace(flow.http, gateway=gateway, route=route))
            if self._metrics:
                ends = flow if self._metrics.has_context else None
                self._metrics.add_requests(
                    request.head, ends, count=weight, latencies_us=[request.latency_us], weight=weight
                )
            if self._requests.admit(request.head, weight):
                found.append((event, flow))
                if request.head.status:
                    found.append(response_of(event, flow, request))
        if self._reader.has_consumers:
            self._reader.add_http(sorted(found, key=lambda pair: pair[1].time_ns))

    def _event_of(self, logged: GatewayRequest, offset_ns: int) -> Event:
        head, ends = logged.request.head, logged.request.head.connection
        event = self._connections.event_of(head, min(logged.request.start_ns - offset_ns, ktime_ns()))
        address, port = logged.backend or (ends.server, ends.server_port)
        return event._replace(
            destination=parse_packed(address),
            port=(ends.client_port, port),
            identity=(event.identity[0], 0),
            frontend_port=0 if logged.backend else event.frontend_port,  # the backend has its own Services
            next_hop=0,
        )
