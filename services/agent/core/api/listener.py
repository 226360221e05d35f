"""Listens on the agent's unix sockets.

Any process that can connect has full access, so the sockets have mode 0600.
"""

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

from cilia.runtime.concurrency.cancellation import CLEANUP_SECONDS, cancel_all

ClientHandler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class Listener:
    """A server on a unix socket. The supervisor runs ``run``.

    Args:
        serve: Handles one client. The connection is closed when it returns.
        line_limit: Maximum length of a client's line, in bytes.
    """

    def __init__(self, path: Path, serve: ClientHandler, line_limit: int) -> None:
        self._path = path
        self._serve = serve
        self._line_limit = line_limit
        self._callers: dict[asyncio.StreamWriter, asyncio.Task[object] | None] = {}

    @property
    def client_count(self) -> int:
        """Number of connected clients."""
        return len(self._callers)

    async def run(self) -> None:
        """Serve until cancelled, replacing any socket that a previous agent left.

        On exit, the socket file is removed unless another process has replaced it.
        """
        self._path.parent.mkdir(0o700, parents=True, exist_ok=True)
        self._path.unlink(missing_ok=True)
        bound = private_socket(self._path)
        own = self._path.stat().st_ino
        try:
            async with await asyncio.start_unix_server(
                self._serve_caller, sock=bound, limit=self._line_limit
            ) as server:
                await server.serve_forever()
        finally:
            bound.close()
            if self._path.exists() and self._path.stat().st_ino == own:
                self._path.unlink()
            # The subsystems that they use may be about to close.
            await cancel_all(*filter(None, self._callers.values()), again_seconds=CLEANUP_SECONDS)

    async def _serve_caller(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._callers[writer] = asyncio.current_task()
        try:
            with suppress(asyncio.CancelledError):  # asyncio would log it
                await self._serve(reader, writer)
        finally:
            del self._callers[writer]
            writer.close()


def private_socket(path: Path) -> socket.socket:
    """Bind a unix socket whose file has mode 0600 from the moment it is created.

    Linux copies the socket's mode to the file. A umask would affect the whole process.
    """
    bound = socket.socket(socket.AF_UNIX)
    try:
        os.fchmod(bound.fileno(), 0o600)
        bound.bind(str(path))
    except BaseException:
        bound.close()
        raise
    return bound
