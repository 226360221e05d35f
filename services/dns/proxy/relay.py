"""Relays the messages of one TCP connection between a pod and its DNS server.

The proxy connects to the server when policy first allows a query. If the server is unreachable or
closes the connection, the pod's connection is closed too, so that the pod tries its next DNS
server.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

from cilia.runtime.concurrency.notify import Broadcast
from services.dns.proxy.session import Session
from services.dns.proxy.sockets import receive_message, send_message

IDLE_SECONDS: Final = 60.0
"""A connection is closed after this time without a complete message."""


class Relay:
    """One connection. It buffers at most one message in each direction.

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
