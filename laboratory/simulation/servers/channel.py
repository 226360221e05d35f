"""A fake gRPC channel that connects :mod:`cilia.store.kvstore.channel` to the simulated etcd.

It implements only the calls that Cilia's client uses. A request that was sent is executed even if
the caller cancels it. During a partition, a request waits as it would in TCP's buffers, and the
call fails when the keepalive times out.
"""

import asyncio
from collections.abc import Callable
from typing import Any, Final

import grpc

from laboratory.simulation.machine.network import Host, Network
from laboratory.simulation.servers.etcd import EtcdServer, Watch
from laboratory.simulation.servers.store import EtcdError

PING_SECONDS: Final = 10.0
DEAD_SECONDS: Final = 5.0
"""The channel's keepalive interval and timeout."""
Act = Callable[[], None]


def _unavailable(details: str) -> grpc.aio.AioRpcError:
    return grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata(), details)


REFUSED: Final = "failed to connect to all addresses; last error: Connection refused"
CLOSED: Final = "Socket closed"


class Machine:
    """Machine of an etcd; ``server`` is None while no process runs there."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.server: EtcdServer | None = None
        self.open: dict[Callable[[Any], None], None] = {}
        """The error callbacks of pending calls and open streams."""
        self.written: Callable[[str, int], None] = lambda _client, _revision: None
        """Called after each write, with the client's name and the write's first revision."""

    def die(self) -> None:
        """Kill the server, and fail all pending calls and streams."""
        self.server = None
        waiting, self.open = list(self.open), {}
        for fail in waiting:
            fail(_unavailable(CLOSED))


class _Line:
    """Delivers messages from one host to another in order, in the receiver's process."""

    def __init__(self, network: Network, source: Host, target: Host) -> None:
        self._network = network
        self._source, self._target = source, target
        self._last_arrival = 0.0

    def send(self, act: Act, seconds: float = 0.0) -> None:
        """Call ``act`` on the target, after ``seconds`` plus the network's latency."""
        network, way = self._network, (self._source.name, self._target.name)
        loop, context = network.loop, self._target.context
        self._last_arrival = max(loop.time() + seconds + network.latency(), self._last_arrival)
        arrive = lambda: loop.call_soon(act, context=context)  # noqa: E731
        loop.call_at(self._last_arrival, network.pass_on, *way, arrive)


class SimulatedChannel:
    """The channel from one process to etcd."""

    def __init__(self, network: Network, client: Host, machine: Machine) -> None:
        self.loop = network.loop
        self.machine = machine
        self._network = network
        self._client = client

    def lines(self) -> tuple[_Line, _Line]:
        """Return a line to the server and one back."""
        ends = self._client, self.machine.host
        return _Line(self._network, *ends), _Line(self._network, *reversed(ends))

    def unary_unary(self, path: str, **_: Any) -> Callable[..., "asyncio.Future[Any]"]:
        """Return a function that makes a unary call."""
        method = path.removeprefix("/etcdserverpb.")

        def call(request: Any, metadata: object = None) -> "asyncio.Future[Any]":
            there, back = self.lines()
            answer, machine = self.loop.create_future(), self.machine

            def settle(outcome: Any) -> None:
                machine.open.pop(fail, None)
                if not answer.done():
                    _settle(answer, outcome)

            def fail(error: Any) -> None:
                back.send(lambda: settle(error))

            def serve() -> None:
                if machine.server is None:
                    fail(_unavailable(REFUSED))
                    return
                machine.open[fail] = None
                server, before = machine.server, machine.server.store.revision
                outcome, seconds = _served(server, method, request)
                if server.store.revision > before:
                    machine.written(self._client.name, before + 1)
                back.send(lambda: settle(outcome) if server is machine.server else None, seconds)

            there.send(serve)
            dead = self.loop.call_later(PING_SECONDS + DEAD_SECONDS, settle, _unavailable(CLOSED))
            answer.add_done_callback(lambda _: dead.cancel())
            return answer

        return call

    def stream_stream(self, path: str, **_: Any) -> Callable[..., "SimulatedStream"]:
        """Return a function that opens a stream."""
        return lambda metadata=None: SimulatedStream(self, path.removeprefix("/etcdserverpb."))

    async def close(self, _grace: float | None) -> None:
        """Do nothing, because there is no resource to release."""


class SimulatedStream:
    """A two-way stream: of a watch, or of one message that keeps a lease alive."""

    def __init__(self, channel: SimulatedChannel, method: str) -> None:
        self._channel = channel
        self._method = method
        self._there, self._back = channel.lines()
        self._responses: asyncio.Queue[Any] = asyncio.Queue()
        self._watch: tuple[EtcdServer, Watch] | None = None
        self._answered = channel.loop.time()
        self._pings = channel.loop.call_later(PING_SECONDS, self._ping)

    async def write(self, request: Any) -> None:
        """Send a message."""
        self._there.send(lambda: self._receive(request))

    async def read(self) -> Any:
        """Return the next message; raises AioRpcError where the stream has broken."""
        response = await self._responses.get()
        if isinstance(response, Exception):
            raise response
        return response

    def cancel(self) -> None:
        """End the stream."""
        self._pings.cancel()
        self._there.send(self._end)

    def _end(self) -> None:
        self._channel.machine.open.pop(self._answer, None)
        if self._watch is not None:
            server, watch = self._watch
            server.watches.pop(watch, None)

    def _receive(self, request: Any) -> None:
        machine = self._channel.machine
        if machine.server is None:
            self._answer(_unavailable(REFUSED))
            return
        machine.open[self._answer] = None
        if request.DESCRIPTOR.name == "WatchRequest" and request.HasField("progress_request"):
            if self._watch is not None and machine.server.has_started(self._watch[1]):
                self._answer(machine.server.progress())
        elif self._method == "Watch/Watch":
            self._watch = machine.server, machine.server.watch(request.create_request, self._answer)
        else:
            self._answer(_served(machine.server, self._method, request)[0])

    def _answer(self, response: Any) -> None:
        self._back.send(lambda: self._responses.put_nowait(response))

    def _ping(self) -> None:
        """Send a keepalive ping, or fail the stream if the server has stopped replying."""
        loop, asked = self._channel.loop, self._channel.loop.time()
        if self._answered < asked - PING_SECONDS - DEAD_SECONDS:
            self._responses.put_nowait(_unavailable(CLOSED))
            return
        self._there.send(lambda: self._back.send(self._pong))
        self._pings = loop.call_later(DEAD_SECONDS, self._ping)

    def _pong(self) -> None:
        self._answered = self._channel.loop.time()


def _served(server: EtcdServer, method: str, request: Any) -> tuple[Any, float]:
    try:
        return server.call(method, request)
    except EtcdError as refusal:
        return grpc.aio.AioRpcError(refusal.code, grpc.aio.Metadata(), grpc.aio.Metadata(), refusal.details), 0.0


def _settle(answer: "asyncio.Future[Any]", outcome: Any) -> None:
    if isinstance(outcome, Exception):
        answer.set_exception(outcome)
    else:
        answer.set_result(outcome)
