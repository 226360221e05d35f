"""Accepts pods' DNS connections over TCP, limits their number, and shares CPU time among pods."""

import asyncio
import logging
import socket
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from cilia.kernel.datapath.errors import DatapathError
from cilia.runtime.concurrency.cancellation import cancel_all
from cilia.runtime.concurrency.notify import Broadcast, wait_readable
from services.dns.proxy.inspector import Inspector
from services.dns.proxy.session import Session
from services.dns.proxy.sockets import Flow, connect_upstream, receive_message, send_message

log = logging.getLogger(__name__)

MAX_POD_CONNECTIONS: Final = 256
"""Connections from one address of a pod."""
SHARED_CONNECTIONS: Final = 2048
RESERVED_POD_CONNECTIONS: Final = 8
"""Connections that an address may have even when other pods use all shared connections."""
DRAIN_SECONDS: Final = 2.0
"""Time that a stopping worker gives to its open connections."""
_ACCEPT_RETRY_SECONDS: Final = 0.1
_WARNING_SECONDS: Final = 10.0
IDLE_SECONDS: Final = 60.0
"""A connection is closed after this time without a complete message."""


@dataclass(slots=True)
class _Pod:
    connections: int = 0
    turn: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def yield_fairly(self) -> None:
        """Let one message of the pod pass in each round of the event loop."""
        async with self.turn:
            await asyncio.sleep(0)


class ProxyServer:
    """The proxy's connections. ``inspect`` runs the program ``inspect_dns``."""

    def __init__(self, inspect: Callable[[bytes], int], denial_rcode: int) -> None:
        self._inspect = inspect
        self._denial_rcode = denial_rcode
        self._pods: dict[str, _Pod] = {}
        self._connections: set[asyncio.Task[None]] = set()
        self._next_warning = 0.0

    async def serve(self, listeners: Iterable[socket.socket]) -> None:
        """Accept connections until cancelled, and then let the open ones finish."""
        try:
            async with asyncio.TaskGroup() as tasks:
                for listener in listeners:
                    tasks.create_task(self._accept(listener))
        finally:
            if self._connections:
                await asyncio.wait(self._connections, timeout=DRAIN_SECONDS)
            await cancel_all(*self._connections)

    async def _accept(self, listener: socket.socket) -> None:
        while True:
            await wait_readable(listener)
            try:
                client, source = listener.accept()
            except (BlockingIOError, ConnectionError):
                continue
            except OSError as error:
                self._warn(f"failed to accept a connection, will retry: {error}")
                await asyncio.sleep(_ACCEPT_RETRY_SECONDS)
                continue
            client.setblocking(False)
            self._admit(client, Flow(source[0], source[1], *client.getsockname()[:2]))

    def _admit(self, client: socket.socket, flow: Flow) -> None:
        pod = self._pods.setdefault(flow.client, _Pod())
        limit = MAX_POD_CONNECTIONS if len(self._connections) < SHARED_CONNECTIONS else RESERVED_POD_CONNECTIONS
        if pod.connections >= limit:
            self._warn(f"closed a new DNS connection of {flow.client}, because it already has {pod.connections} open")
            client.close()
            return
        pod.connections += 1
        task = asyncio.create_task(self._relay(client, flow, pod))
        self._connections.add(task)
        task.add_done_callback(self._connections.discard)

    async def _relay(self, client: socket.socket, flow: Flow, pod: _Pod) -> None:
        session = Session(Inspector(self._inspect, flow), self._denial_rcode)
        try:
            await Relay(client, session, connect=partial(self._connect, flow), take_turn=pod.yield_fairly).run()
        except* OSError as errors:
            log.debug("closed a connection: %r", errors.exceptions[0], extra=flow._asdict())
        except* DatapathError as errors:
            self._warn(f"failed to inspect a DNS message of {flow.client}: {errors.exceptions[0]}")
        finally:
            client.close()
            pod.connections -= 1
            if not pod.connections:
                del self._pods[flow.client]

    async def _connect(self, flow: Flow) -> socket.socket:
        try:
            return await connect_upstream(flow)
        except OSError as error:
            reason = error.strerror or "timed out"
            self._warn(f"failed to connect {flow.client} to port {flow.server_port} of {flow.server}: {reason}")
            raise

    def _warn(self, text: str) -> None:
        """Log a warning at a limited rate, because pods can cause them."""
        if time.monotonic() >= self._next_warning:
            self._next_warning = time.monotonic() + _WARNING_SECONDS
            log.warning("%s", text)


class Relay:
    """One connection. It buffers at most one message in each direction.

    The proxy connects to the server when policy first allows a query. If the server is unreachable
    or closes the connection, the pod's connection is closed too, so that the pod tries its next DNS
    server.

    Args:
        connect: Opens the connection to the server.
        take_turn: Waits until the pod may have another message inspected.
    """

    def __init__(
        self,
        client: socket.socket,
        session: Session,
        *,
        connect: Callable[[], Awaitable[socket.socket]],
        take_turn: Callable[[], Awaitable[None]],
    ) -> None:
        self._client = client
        self._session = session
        self._connect = connect
        self._take_turn = take_turn
        self._server: socket.socket | None = None
        self._idle = asyncio.timeout(IDLE_SECONDS)
        self._sending = asyncio.Lock()  # denials and answers must not interleave
        self._answered = Broadcast()

    async def run(self) -> None:
        """Relay until the connection ends. The caller closes the pod's socket.

        Raises:
            OSError, DatapathError: The connection failed or was idle. They may come in a group.
        """
        try:
            async with self._idle, asyncio.TaskGroup() as tasks:
                await self._relay_queries(tasks)
        except* EOFError:
            pass  # the orderly end of one direction, which has cancelled the other
        finally:
            if self._server:
                self._server.close()

    async def _relay_queries(self, tasks: asyncio.TaskGroup) -> None:
        while (query := await self._receive(self._client)) is not None:
            if response := self._session.handle_query(query):
                await self._respond(response)
                continue
            if not self._server:
                self._server = await self._connect()
                tasks.create_task(self._relay_answers(self._server))
            with suppress(ConnectionError):  # the server may have sent answers before it closed
                await send_message(self._server, query)
            await self._answered.wait_until(lambda: self._session.has_capacity)
        if self._server:
            with suppress(OSError):
                self._server.shutdown(socket.SHUT_WR)
        await self._answered.wait_until(lambda: not self._session.expects_answers)
        async with self._sending:  # the last answer may still be on its way
            raise EOFError

    async def _relay_answers(self, server: socket.socket) -> None:
        while (answer := await self._receive(server)) is not None:
            if response := self._session.handle_answer(answer):
                await self._respond(response)
                self._answered.notify()
        raise EOFError

    async def _receive(self, peer: socket.socket) -> bytes | None:
        wire = await receive_message(peer)
        await self._take_turn()
        if not self._idle.expired():
            self._idle.reschedule(asyncio.get_running_loop().time() + IDLE_SECONDS)
        return wire

    async def _respond(self, wire: bytes) -> None:
        async with self._sending:
            await send_message(self._client, wire)
