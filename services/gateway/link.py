"""The replica's end of its connection to the agent (:mod:`cilia.envoy.gateway_link`)."""

import asyncio
import logging
import os
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from cilia.envoy.gateway_link import MAX_UPDATE_BYTES, Requests, Status, Update, encode_frame, read_frame
from cilia.runtime.concurrency.notify import Wakeup

log = logging.getLogger(__name__)

MAX_BUFFERED_BYTES: Final = 256 << 10
_CREDENTIALS: Final = struct.Struct("iII")


class AgentLink:
    """The connection of the latest agent."""

    def __init__(self, on_update: Callable[[Update], None], status: Callable[[], Status]) -> None:
        self._discarded = 0
        self._on_update, self._status = on_update, status
        self._writer: asyncio.StreamWriter | None = None
        self._wakeup = Wakeup()

    @property
    def is_connected(self) -> bool:
        """Whether an agent is connected."""
        return self._writer is not None

    def report(self) -> None:
        """Send the status soon, if it has changed."""
        self._wakeup.set()

    def send_requests(self, batch: Requests) -> None:
        """Send lines of the access log, or count them if the agent is absent or slow."""
        writer = self._writer
        if not writer or writer.is_closing() or writer.transport.get_write_buffer_size() > MAX_BUFFERED_BYTES:
            self._discarded += len(batch.lines) * batch.weight
        else:
            writer.write(encode_frame(replace(batch, discarded=self._discarded)))
            self._discarded = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Handle a connection. An abstract socket has no permissions, so this checks the user."""
        peer = writer.get_extra_info("socket").getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        if (user := _CREDENTIALS.unpack(peer)[1]) not in (0, os.getuid()):
            log.warning("refused a connection from user %d, because the agent runs as root", user)
            writer.transport.abort()
            return
        if self._writer:
            self._writer.transport.abort()
        self._writer = writer
        self.report()
        try:
            with suppress(asyncio.CancelledError):  # Python 3.11 logs a cancelled handler as a failure
                while True:
                    message, _ = await read_frame(reader, MAX_UPDATE_BYTES)
                    if isinstance(message, Update) and self._writer is writer:
                        self._on_update(message)
        except OSError as error:
            log.info("lost the agent, keeping the last configuration: %s", error)
        finally:
            writer.transport.abort()
            if self._writer is writer:
                self._writer = None

    async def run(self) -> None:
        """Send each new status, until cancelled."""
        sent = None
        while True:
            await self._wakeup.wait()
            writer, status = self._writer, self._status()
            if writer and not writer.is_closing() and sent != (writer, status):
                sent = writer, status
                writer.write(encode_frame(status))
                with suppress(OSError):
                    await writer.drain()
