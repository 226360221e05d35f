"""Serves the agent's API on its unix socket, with one line per request and per response."""

import asyncio
import logging
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from cilia.abi.structs import Event
from cilia.bus.rpc.calls import BUSY, Calls
from cilia.bus.rpc.decoding import RequestDecoder, decode_problem
from cilia.contracts.agent import Call, MonitorFilter
from cilia.contracts.flow_events import DNS, Flow
from cilia.contracts.messages import Message, Problem, ProblemCode, Reply
from cilia.runtime.diagnostics.telemetry import span
from cilia.runtime.errors import Refused, Unavailable
from services.agent.core.api.listener import Listener
from services.agent.core.flows.reader import FlowSignal

log = logging.getLogger(__name__)

LINE_LIMIT: Final = 1 << 20
MAX_CLIENTS: Final = 128
MAX_UNREAD_BYTES: Final = 1 << 20
"""A caller that has more than this unread misses flows. ``Flow.sequence`` shows the gap."""


class ApiSocket:
    """The API server on the unix socket. The supervisor runs ``run``.

    Args:
        sinks: The receivers of the node's flows. Each caller of ``monitor`` is one of them.
    """

    def __init__(self, path: Path, calls: Calls, sinks: FlowSignal) -> None:
        self._sinks = sinks
        self._calls = {name: (RequestDecoder(kind), response) for name, (kind, response) in calls.items()}
        self._decode = RequestDecoder(Call).decode
        self._listener = Listener(path, self._serve, LINE_LIMIT)
        self.run = self._listener.run

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._listener.client_count > MAX_CLIENTS:
            writer.write(_encode_line(Reply(problem=BUSY)))
            return
        try:
            while line := await reader.readline():
                reply = await self._reply_to(line)
                if isinstance(reply, MonitorFilter):
                    await stream_flows(self._sinks, reply, reader, writer)
                    return
                if writer.is_closing():  # uvloop raises RuntimeError for a write
                    return
                writer.write(_encode_line(reply))
                await writer.drain()
        except (OSError, ValueError) as error:  # ValueError: a line beyond the limit
            log.debug("failed to serve a client of the API socket: %s", error)

    async def _reply_to(self, line: bytes) -> Reply[Message] | MonitorFilter:
        """Return the response to a line, or the filter of a request for a stream of flows."""
        ignored: tuple[str, ...] = ()
        try:
            call, ignored = self._decode(line.rstrip(b"\n"))
            arguments, unknown = self._find_decoder(call).decode(bytes(call.arguments))
            ignored += tuple(f"arguments.{path}" for path in unknown)
            if isinstance(arguments, MonitorFilter):
                if ignored:  # the stream has no reply that could name them
                    log.warning("ignoring unknown fields of a request to monitor flows: %.500r", ignored)
                return arguments
            with span(call.call, parent=call.traceparent):
                return Reply(ok=await self._calls[call.call][1](arguments), ignored=ignored)
        except msgspec.DecodeError as error:
            problem = decode_problem(error)
        except Refused as refused:
            problem = refused.problem
        except Unavailable as error:
            problem = Problem(ProblemCode.UNAVAILABLE, str(error))
        except Exception as error:  # one bad request must not end the agent
            log.exception("failed to handle an API request")
            problem = Problem(ProblemCode.INTERNAL, f"{type(error).__name__}: {error}")
        return Reply(problem=problem, ignored=ignored)

    def _find_decoder(self, call: Call) -> RequestDecoder[Any]:
        if call.call == "monitor":
            return RequestDecoder(MonitorFilter)
        if call.call not in self._calls:
            raise Refused(Problem(ProblemCode.INVALID, f"unknown call {call.call!r}", "call", call.call))
        return self._calls[call.call][0]


def _encode_line(message: Any) -> bytes:
    return msgspec.json.encode(message) + b"\n"


async def stream_flows(
    sinks: FlowSignal, wanted: MonitorFilter, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Write the matching flows until the caller closes its end or sends anything."""

    def send(_: Sequence[Event], flows: Sequence[Flow]) -> None:
        if not writer.is_closing() and writer.transport.get_write_buffer_size() < MAX_UNREAD_BYTES:
            writer.write(b"".join(msgspec.json.encode(flow) + b"\n" for flow in flows if _matches(wanted, flow)))

    sinks.subscribe(send)
    try:
        await reader.read(1)
    finally:
        sinks.unsubscribe(send)


def _matches(wanted: MonitorFilter, flow: Flow) -> bool:
    kind = flow.http.layer if flow.http else DNS if flow.dns else flow.kind
    if (wanted.kinds or flow.is_layer7) and kind not in wanted.kinds:
        return False
    return not wanted.endpoint or wanted.endpoint in (flow.source_endpoint, flow.destination_endpoint)
