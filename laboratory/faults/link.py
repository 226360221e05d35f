"""A TCP proxy that simulates a network partition between a client and a server.

A test can cut one direction or both. Connections stay open, and the data is held back until the
link is repaired.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from enum import Flag, auto

from laboratory.programs.servers import Server


class LinkDirection(Flag):
    """Directions of a link."""

    TO_SERVER = auto()
    FROM_SERVER = auto()
    BOTH = TO_SERVER | FROM_SERVER


class Link:
    """A relay of TCP connections to a server."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._open = {way: asyncio.Event() for way in LinkDirection}
        self._writers: set[asyncio.StreamWriter] = set()
        self._bytes_left: int | None = None
        self.port = 0
        self.mend()

    @property
    def address(self) -> str:
        """The ``host:port`` to which clients connect."""
        return f"127.0.0.1:{self.port}"

    def cut(self, ways: LinkDirection = LinkDirection.BOTH) -> None:
        """Stop forwarding in these directions."""
        for way in ways:
            self._open[way].clear()

    def cut_after(self, size_bytes: int) -> None:
        """Forward only ``size_bytes`` more bytes from the server."""
        self._bytes_left = size_bytes

    def hang_up(self) -> None:
        """Abort all connections, and discard the data that was held back."""
        for writer in self._writers:
            writer.transport.abort()

    def mend(self) -> None:
        """Resume forwarding, including the data that was held back."""
        self._bytes_left = None
        for event in self._open.values():
            event.set()

    async def relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection."""
        far_reader, far_writer = await asyncio.open_connection("127.0.0.1", self._server.port)
        pipes = (
            asyncio.create_task(self._pipe(reader, far_writer, LinkDirection.TO_SERVER)),
            asyncio.create_task(self._pipe(far_reader, writer, LinkDirection.FROM_SERVER)),
        )
        self._writers.add(writer)
        try:
            await asyncio.wait(pipes, return_when=asyncio.FIRST_COMPLETED)
        finally:
            self._writers.discard(writer)
            for pipe in pipes:
                pipe.cancel()
            writer.close()
            far_writer.close()

    async def _pipe(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, way: LinkDirection) -> None:
        with suppress(OSError):
            while data := await reader.read(65_536):
                if way is LinkDirection.FROM_SERVER and self._bytes_left is not None:
                    writer.write(data[: self._bytes_left])
                    data, self._bytes_left = data[self._bytes_left :], max(0, self._bytes_left - len(data))
                    if data:
                        self.cut(way)
                await self._open[way].wait()
                if writer.is_closing():
                    return
                writer.write(data)
                await writer.drain()


@asynccontextmanager
async def linked(server: Server) -> AsyncIterator[Link]:
    """Open a link to a server for the block."""
    link = Link(server)
    connections: set[asyncio.Task[None]] = set()

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        connections.add(task)
        with suppress(asyncio.CancelledError, OSError):
            await link.relay(reader, writer)
        writer.close()  # also if the server was not reached
        connections.discard(task)

    listener = await asyncio.start_server(accept, "127.0.0.1", 0)
    link.port = listener.sockets[0].getsockname()[1]
    try:
        yield link
    finally:
        listener.close()
        for connection in connections:
            connection.cancel()
        await asyncio.gather(*connections, return_exceptions=True)
