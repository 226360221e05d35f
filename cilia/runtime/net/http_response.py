"""An aiohttp client response that drops its connection if it is closed before the body has ended.

A normal TLS shutdown waits for the server, so a hung server would keep the client's socket open.
"""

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
