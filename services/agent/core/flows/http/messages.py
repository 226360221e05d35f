"""Builds the request flow and the response flow for an entry of Envoy's access log. No I/O."""

from collections import OrderedDict
from typing import Final

from msgspec.structs import replace

from cilia.abi.structs import Event
from cilia.contracts.direction import Direction
from cilia.contracts.flow_events import Flow, FlowKind, FlowVerdict, HttpDetails, PolicyMatch
from cilia.envoy.access_log import LoggedRequest
from cilia.flows.selection import swap_ends

MAX_OPEN: Final = 16384
"""Open requests that are remembered. A forgotten one is reported again when it ends."""


class OpenRequests:
    """Remembers the requests that Envoy logged before their end, so that each is reported once."""

    def __init__(self) -> None:
        self._had_response = OrderedDict[tuple[int, int], bool]()

    def find_unreported(self, request: LoggedRequest) -> tuple[bool, bool]:
        """Return whether a line has an unreported request, and whether it has an unreported
        response.
        """
        key, has_response = (request.head.connection.id, request.start_ns), bool(request.head.status)
        had_response = self._had_response.pop(key, None)
        if request.head.is_open:
            self._had_response[key] = has_response
            if len(self._had_response) > MAX_OPEN:
                self._had_response.popitem(last=False)
        return had_response is None, has_response and not had_response


def request_flow(packet: Flow, request: LoggedRequest) -> Flow:
    """Return the flow of a request, given the flow that its event was converted to."""
    return replace(
        packet,
        time_ns=request.start_ns,
        kind=FlowKind.DROP if packet.reason else FlowKind.TRACE,
        direction=Direction.of(request.head.connection.egress),
        hook="",
        match=PolicyMatch.NONE,
        http=HttpDetails(
            scheme=request.head.scheme,
            method=request.head.method,
            host=request.host,
            path=request.path,
            query=request.query,
            protocol=request.head.protocol,
            headers=request.headers,
            server_name=request.server_name,
            is_truncated=request.is_truncated,
        ),
    )


def response_of(event: Event, flow: Flow, request: LoggedRequest) -> tuple[Event, Flow]:
    """Return the event and the flow of a response. As in Hubble, Envoy's own 403 is forwarded."""
    reply = event._replace(
        source=event.destination, destination=event.source, identity=(event.identity[1], event.identity[0]), is_reply=1
    )
    return reply, replace(
        swap_ends(flow),
        time_ns=request.start_ns + request.latency_us * 1000,
        kind=FlowKind.TRACE,
        verdict=FlowVerdict.FORWARDED,
        reason="",
        policy="",
        isolated_by=(),
        http=flow.http and replace(flow.http, status=request.head.status, latency_us=request.latency_us, headers=()),
    )
