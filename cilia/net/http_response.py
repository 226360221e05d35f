"""An aiohttp response that aborts an unfinished connection, so a hung server cannot hold it."""

import aiohttp


class AbortingResponse(aiohttp.ClientResponse):
    """Aborts the connection of an unfinished response, such as a cancelled watch.

    A normal TLS close waits up to 30 s for the server, and the socket outlives the session.
    """

    def close(self) -> None:
        self._abort()
        super().close()

    def release(self) -> None:
        self._abort()
        super().release()

    def _abort(self) -> None:
        if not self.closed and self.connection and self.connection.transport:
            self.connection.transport.abort()
